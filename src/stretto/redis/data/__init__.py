"""The keyspace, its value types and their encodings.

All of it is deterministic, and each change is recorded in the undo log.
"""
