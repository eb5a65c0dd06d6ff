"""The process of a replica or observer, from its start to its exit.

This package assembles host, data directory, watchdog and HTTP endpoints. It contains no protocol
rule.
"""
