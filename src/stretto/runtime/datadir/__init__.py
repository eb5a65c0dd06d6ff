"""A replica's data directory: log files, identity, epoch and ballast.

A message leaves only after the records that it depends on are durable.
"""
