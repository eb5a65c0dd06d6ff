"""The process's use of the operating system: event loop, timers, signals, threads and logging.

This is the lowest layer of the runtime, and knows no protocol.
"""
