"""A cluster of processes on one machine, as `stretto cluster` runs it.

Members are found by their PID files, so a command never signals an unrelated process.
"""
