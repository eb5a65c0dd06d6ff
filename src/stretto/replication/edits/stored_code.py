"""Finds the active code in a replica's records, without loading their data. Edited code must be judged before it tries that."""

from collections.abc import Iterable
from contextlib import suppress

import msgspec

from stretto.core.code_starts import StoredCode
from stretto.core.node import Message
from stretto.core.user_code import UserCode
from stretto.replication.messages import CONFIGURATION, Configuration, Request, StoredChunk
from stretto.replication.records import Committed, EpochBegan, RolledBack, effect_in
from stretto.replication.rsm.active_code import failure_in, is_other
from stretto.replication.rsm.checkpoint import Heads
from stretto.replication.rsm.config_entries import configuration_in
from stretto.replication.rsm.transition import converts

_FIRST = Configuration(1, max_sessions=1)
"""Stands for that of an empty log."""


class StoredCodeFinder:
    """Takes the records in order. `code`: that of the start; None for a tool that runs none."""

    def __init__(self, code: UserCode | None) -> None:
        self._code = code
        self._heads = Heads()
        self._begin(0, _FIRST)

    def _begin(self, position: int, configuration: Configuration) -> None:
        self._last = self._committed = position
        self._active = configuration
        self._at_checkpoint = configuration.code
        self._converting = ""
        self._proposed: Request | None = None  # the last entry, if that is an uncommitted configuration

    @property
    def found(self) -> StoredCode:
        return StoredCode(self._active.code, self._active.description, self._committed, self._at_checkpoint, self._converting)

    def add(self, record: Message) -> Message:
        """Returns the record. A malformed checkpoint names no code: a rescue may meet one, and a load reports it."""
        match record:
            case Request():
                if self._proposed is not None:  # nothing follows an uncommitted configuration
                    self._commit(self._last)
                self._last += 1
                self._proposed = record if record.session == CONFIGURATION else None
            case Committed():
                self._commit(record.position)
            case RolledBack() if record.position < self._last:
                self._last, self._proposed = record.position, None
            case StoredChunk():
                with suppress(msgspec.DecodeError):
                    if (head := self._heads.add(record)) is not None and record.following is None:
                        self._begin(record.position, head.configuration)
            case EpochBegan(has_state=False):
                self._begin(0, _FIRST)
        return record

    def _commit(self, position: int) -> None:
        self._committed = max(self._committed, position)
        if (entry := self._proposed) is None or position < self._last:
            return
        self._proposed = None
        if self._converting or failure_in(effect_in(entry)) or (wanted := configuration_in(entry)) is None:
            return
        if is_other(self._code, wanted.code) and converts(self._active, wanted, is_first_entry=self._last == 1):
            self._converting = wanted.code  # with consent, corrected code may run the entry, in place of the code before it
        else:
            self._active = wanted


def stored_code_in(records: Iterable[Message], code: UserCode | None) -> StoredCode:
    """What a `StoredCodeFinder` finds in all these records."""
    finder = StoredCodeFinder(code)
    for record in records:
        finder.add(record)
    return finder.found
