"""The nodes that run in programs and commands: sessions, queries, subscriptions, backups and administration.

A session has at most one request outstanding, and a retransmission keeps its number, so replicas execute
each call at most once.
"""
