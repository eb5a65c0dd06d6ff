"""Sockets, DNS, TCP, TLS and HTTP.

Messages may be lost, also over TCP; the protocols retransmit. Bytes from the network never raise.
"""
