"""The commands that replicas execute, in one table. `COMMAND`, `COMMAND DOCS` and the page about commands are made from it.

A command is a function of the selected database and of its arguments, which returns its reply. Its
docstring is the summary in `COMMAND DOCS`. It validates its input, raising CommandError, before it
changes anything.
"""
