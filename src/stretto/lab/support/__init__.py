"""Utilities that several parts of the laboratory share: network namespaces, child processes, distributions, and names of degradations.

They import no other part of the laboratory.
"""
