"""Connections to `stretto gateway`. They need only threads and TCP sockets, so they work under gevent and off Linux.

A request is sent at most once.
"""
