"""A Redis on a cluster: a gateway to which unmodified Redis clients connect, and the replicated service behind it.

`gateway` receives a command and sends it to the cluster. On each replica, `store` executes it by
the table in `commands`, under the rules that `versions` gives for the active version. Only `gateway`
and `migrate` use the network; everything else is deterministic.
"""
