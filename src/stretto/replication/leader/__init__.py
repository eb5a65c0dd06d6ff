"""Log replication driven by a leader, as in Raft and Multi-Paxos.

Within a view, the leader's log only grows, and an entry commits once a majority has it.
"""
