"""Replies that need no log entry: queries, events, wait queues, large results and `stretto data`.

Nothing here changes the replicated state.
"""
