"""The behaviour of store version 1, where it differs from later versions.

Replicas behave so until all of them have newer code, and when they read a log from that time. It must not change.
"""
