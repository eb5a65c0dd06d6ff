"""What version 1 of the store does otherwise than the present one.

Replicas behave so until all of them have newer code, and when they read a log from that time. It must not change.
"""
