"""Ends the processes that the import of a service has forked. Nothing else would, and each deployment would add to them."""

import os
import signal
from collections.abc import Set
from contextlib import suppress
from pathlib import Path


def children_of(parent: int) -> set[int]:
    """The IDs of a process's children. Empty on a system without /proc."""
    found: set[int] = set()
    for file in Path(f"/proc/{parent}/task").glob("*/children"):
        with suppress(OSError):  # that thread has exited
            found.update(map(int, file.read_text().split()))
    return found


def kill_children(spared: Set[int]) -> None:
    """Kill this process's children and their descendants, apart from the `spared` children."""
    for child in children_of(os.getpid()) - spared:
        _kill_tree(child)
        with suppress(ChildProcessError):
            os.waitpid(child, 0)


def _kill_tree(root: int) -> None:
    children = children_of(root)  # afterwards, they would have another parent
    with suppress(ProcessLookupError, PermissionError):
        os.kill(root, signal.SIGKILL)
    for child in children:
        _kill_tree(child)
