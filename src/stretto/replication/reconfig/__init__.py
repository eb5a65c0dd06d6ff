"""Changes of the configuration: members, observers, service versions and skipped requests.

Every replica applies a change at the same log position.
"""
