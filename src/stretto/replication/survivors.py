"""Which log to keep when only a minority of the replicas is left.

The choice follows a view change (`stretto.replication.merging`), but without a quorum it cannot be certain. Lengths alone do not decide: a
follower that was cut off misses answered requests, and then appends those that clients send in vain.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from stretto.core.node import Message
from stretto.replication.log import chain
from stretto.replication.messages import CheckpointChunk, Request
from stretto.replication.records import RolledBack


@dataclass(frozen=True, eq=False)
class Survivor:
    """The log of a replica or an observer.

    - `view`: the epoch and the view that it entered last; empty if it has the log of no view;
    - `committed`, `matched`: the positions up to which it knows its log to be committed, and to be that of the view's leader;
    - `hashes`: the summary hashes by position, from its checkpoint on.
    """

    view: tuple[int, ...]
    committed: int
    matched: int
    hashes: dict[int, bytes]


def hashes_of(life: bytes, records: Iterable[Message]) -> dict[int, bytes]:
    """The `hashes` of the log that these records leave."""
    start, hashes = 0, [life]
    for record in records:
        if isinstance(record, Request):
            hashes.append(chain(hashes[-1], record))
        elif isinstance(record, RolledBack):
            del hashes[record.position - start + 1 :]
        elif isinstance(record, CheckpointChunk) and record.following is None:
            start, hashes = record.position, [record.hash]
    return dict(enumerate(hashes, start))


def best(survivors: Sequence[Survivor]) -> Survivor:
    """The survivor with all committed entries, then the latest view, then all matched entries, then the longest log."""
    survivors = _with_longest_prefix(survivors, lambda each: each.committed)
    view = max(each.view for each in survivors)
    survivors = _with_longest_prefix([each for each in survivors if each.view == view], lambda each: each.matched)
    return max(survivors, key=lambda each: max(each.hashes))


def _with_longest_prefix(survivors: Sequence[Survivor], known: Callable[[Survivor], int]) -> list[Survivor]:
    """Those whose log begins with the longest prefix that is `known` to any of them. A checkpoint is committed, so it is always known."""
    ends = [(min(max(known(each), min(each.hashes)), max(each.hashes)), each) for each in survivors]
    position, summary = max((end, each.hashes[end]) for end, each in ends)
    return [each for each in survivors if each.hashes.get(position) == summary]
