"""Checks that each step of a simulation follows the rules of the specification, `spec/Adaptive.tla`.

A wrong quorum or merge loses a result only in rare schedules, but it breaks a rule in most runs.
"""
