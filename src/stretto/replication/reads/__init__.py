"""Replies that need no log entry: queries, events and large results.

Nothing here changes the replicated state.
"""
