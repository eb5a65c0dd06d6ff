"""The Redis serialisation protocol (RESP): a parser of commands, and encoders of replies.

Replicas compare encoded replies, so the bytes of a reply never change within a version of the
store.
"""
