"""The cluster's time: clock synchronisation, timestamps of requests, and ordering by deadlines.

An operation takes its time from the log, never from a local clock, so a wrong clock cannot make
replicas diverge.
"""
