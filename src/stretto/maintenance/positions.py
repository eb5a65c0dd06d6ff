"""How far the records of a replica reach: its last view, and the positions of its log."""

from typing import Any, NamedTuple

lazy from stretto.replication.legacy_records import FirstCheckpoint, FirstRequest, FirstStartView
lazy from stretto.replication.messages import Request, StartView, StoredChunk
lazy from stretto.replication.records import Committed, EpochBegan, Matched, RolledBack


class Entered(NamedTuple):
    """The last view that a replica has entered, and the epoch of that view. None if it has entered none, or that is unknown."""

    epoch: int | None = None
    view: int | None = None

    def __str__(self) -> str:
        return "no view is known" if self.view is None else f"last entered view {self.view} of epoch {self.epoch}"


def last_entered(records: list[Any]) -> Entered:
    """The last view that these records have entered. A view or an epoch that was only begun has not brought its log yet."""
    epoch, entered = 0, Entered()
    for record in records:
        if isinstance(record, EpochBegan):
            epoch, entered = record.epoch, entered if record.has_state else Entered()
        elif isinstance(record, StartView | FirstStartView):
            entered = Entered(epoch, record.view)
    return entered


class Positions(NamedTuple):
    """Where a log ends, and up to where it is known to be committed, to be the leader's, and `covered` by a checkpoint."""

    last: int = 0
    committed: int = 0
    matched: int = 0
    covered: int = 0

    def after(self, records: list[Any]) -> Positions:
        """The positions once these records, of any format, have followed."""
        last, committed, matched, covered = self
        for record in records:
            match record:
                case Request() | FirstRequest():
                    last += 1
                case EpochBegan(has_state=False):
                    last = committed = matched = covered = 0
                case StoredChunk(following=None) | FirstCheckpoint():
                    last = committed = covered = record.position
                case RolledBack():
                    last = record.position
                case Committed():
                    committed = record.position
                case Matched():
                    matched = record.position
                case StartView():
                    matched = 0  # all survivors of that view have the log with which it began
            matched = min(matched, last)
        return Positions(last, committed, matched, covered)
