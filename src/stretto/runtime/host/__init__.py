"""Drives one node with real sockets, timers and clocks.

The host makes one call to its node at a time, and sends the node's messages at the end of each
burst.
"""
