"""Runs nodes on real sockets, disks and clocks. It knows no protocol.

Begin with `host.node_host`, which drives one node, and then `server.replica`, the process around it.
"""
