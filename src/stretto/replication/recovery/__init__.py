"""Startup, state transfer, and the detection of lost state.

A replica that may have lost state does not vote before it has recovered from its peers.
"""
