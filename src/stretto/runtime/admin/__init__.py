"""Queries members, and turns their replies into status, warnings and metrics.

Nothing here needs a node or a quorum, so it works while the cluster is down.
"""
