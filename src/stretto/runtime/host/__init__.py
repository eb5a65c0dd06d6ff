"""Drives one node with real sockets, timers and clocks.

The host makes one call to its node at a time, and sends the node's messages at the end of each
burst.

Each part uses only those before it: `peers` (endpoints), `encryption`, `transport` (sockets and
streams), `bursts` (calls to the node), `path_probes`, `network_monitor`. `node_host` assembles them.
"""
