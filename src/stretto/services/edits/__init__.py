"""Finds edits and clocks that put a service's data at risk. Only a certain loss is refused; anything else gets a warning.

A cluster must return from a power failure by itself, and most edits are harmless. Refusing another fingerprint would keep it down after a
new log line, and checksums of writes after a new optional field. So a replica keeps its old files, and warns.
"""
