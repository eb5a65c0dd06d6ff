"""The contract between protocols and their hosts: nodes, ports, messages, configuration, state machines.

Pure: the standard library and msgspec, no clock, no socket, no thread, and no randomness except what a port provides.
"""
