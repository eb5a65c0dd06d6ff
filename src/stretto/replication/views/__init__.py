"""Failure detection, view changes, and the merge of logs.

The log of a new view has every completed call, at the position where it completed.
"""
