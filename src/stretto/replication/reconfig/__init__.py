"""Changes of the configuration: members, service versions, skipped requests and the memory alarm.

Every replica applies a change at the same log position. Observers are here too: they follow the
committed log without a vote, and may become members.
"""
