"""`stretto check`: measures a cluster's disks, clocks and network, and compares the results with its settings.

    stretto check ---GetTime---> every member ---TimeReply---> stretto check      a running replica, or `stretto check --serve` in its place

Replicas reply to GetTime anyway, so the same code measures a running cluster and one that has not started.
"""
