"""The replicated state machine: log, client table, execution and checkpoints.

The state is the result of executing the log in order. Only uncommitted entries can be rolled back.
"""
