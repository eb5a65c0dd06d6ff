"""The work behind the operator's commands: backups, restores, rewinds, rescues, old data, and the checks before a deployment.

Nothing here parses a command line or writes to the terminal. A command passes a `Reporter` for notes and progress.
"""
