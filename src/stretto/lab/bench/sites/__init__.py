"""Where `stretto bench --workers` runs its servers and clients: on loopback, on an emulated network, or on a user's machines.

site                          the hosts of a benchmark; loopback
emulated, networks, carrier   hosts in network namespaces, the links between them, and the process that delays their packets
hosts_file                    the machines of `--hosts`
host, supervisor, probes      one host, the process that acts for the benchmark there, and its requests to servers
"""
