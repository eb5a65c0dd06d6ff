"""Startup, state transfer, log compaction, and the detection of lost or diverging state.

A replica that may have lost state does not vote before it has recovered from its peers.
"""
