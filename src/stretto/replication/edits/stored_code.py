"""Finds the active code in a replica's records, without loading their data. Edited code must be judged before it tries that."""

from collections.abc import Iterable

from stretto.core.code_starts import StoredCode
from stretto.core.node import Message
from stretto.core.user_code import UserCode
from stretto.replication.messages import CONFIGURATION, Configuration, Request, StoredChunk
from stretto.replication.records import Committed, EpochBegan, RolledBack
from stretto.replication.rsm.checkpoint import Heads
from stretto.replication.rsm.config_entries import configuration_in


class StoredCodeFinder:
    """Takes the records in order. `code`: that of the start."""

    def __init__(self, code: UserCode) -> None:
        self._code = code
        self._heads = Heads()
        self._begin(0, None)

    def _begin(self, position: int, configuration: Configuration | None) -> None:
        self._last = self._committed = position
        self._active = configuration
        self._at_checkpoint = "" if configuration is None else configuration.code
        self._has_others_conversion = False
        self._proposed: Configuration | None = None  # that of the last entry

    @property
    def found(self) -> StoredCode:
        if self._active is None:
            return StoredCode()
        return StoredCode(self._active.code, self._active.description, self._committed, self._at_checkpoint, self._has_others_conversion)

    def add(self, record: Message) -> Message:
        """Returns the record. Raises msgspec.DecodeError for a malformed checkpoint."""
        match record:
            case Request():
                if self._proposed is not None:  # nothing follows an uncommitted configuration
                    self._commit(self._last)
                self._last += 1
                self._proposed = configuration_in(record) if record.session == CONFIGURATION else None
            case Committed():
                self._commit(record.position)
            case RolledBack() if record.position < self._last:
                self._last, self._proposed = record.position, None
            case StoredChunk():
                head = self._heads.add(record)
                if head is not None and record.following is None:
                    self._begin(record.position, head.configuration)
            case EpochBegan(has_state=False):
                self._begin(0, None)
        return record

    def _commit(self, position: int) -> None:
        self._committed = max(self._committed, position)
        if (wanted := self._proposed) is not None and position >= self._last:
            self._proposed = None
            if self._is_others_conversion(wanted):
                self._has_others_conversion = True
            else:
                self._active = wanted

    def _is_others_conversion(self, wanted: Configuration) -> bool:
        """Without its checkpoint, such an entry has either failed, or the start cannot pass it. Corrected code replaces the code before."""
        active = self._active
        converts = active is not None and bool(active.code) and (wanted.version, wanted.schema) != (active.version, active.schema)
        return converts and wanted.code != self._code.name_under(wanted.code)


def stored_code_in(records: Iterable[Message], code: UserCode) -> StoredCode:
    """What a `StoredCodeFinder` finds in all these records."""
    finder = StoredCodeFinder(code)
    for record in records:
        finder.add(record)
    return finder.found
