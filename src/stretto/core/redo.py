"""Redo data: the changes of a log entry as bytes, which a machine can make again without running a method.

Only a user's `Service` has it, since only its code may be edited. `stretto.services.changes.redo` has the format.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Protocol

from stretto.core.state_machine import StateMachine, Undo


class Redo(Protocol):
    """Reads and applies the changes of the containers of one version of a service."""

    def changes_of(self, undos: Sequence[Undo], counts: list[int]) -> tuple[int, bytes | None]:
        """By how much the last entry has changed the write digest, and its changes; None if they cannot be stored.

        `counts` has the number of undo steps of each of its calls, or is empty. It gets the number of their changes instead.
        """

    def applier(self, verbatim: Collection[str], *, normalizes: bool) -> Callable[[bytes], Undo]:
        """A function that makes changes, and returns their undo data. It raises msgspec.DecodeError, and changes nothing, if it cannot.

        `verbatim`: the containers whose encoded values are kept as they are. `normalizes`: whether records may lack added fields.
        """

    def as_chunk(self, changes: bytes) -> bytes:
        """The values that these changes store, as a chunk of a checkpoint. Raises msgspec.DecodeError."""


def redo_of(machine: StateMachine) -> Redo | None:
    """That of the machine's active version; None unless a user's service implements that version."""
    make = getattr(machine, "new_redo", None)
    return None if make is None else make()
