"""Replies that need no log entry: queries, events, wait queues and large results.

Nothing here changes the replicated state.
"""
