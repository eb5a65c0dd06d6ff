"""The choice of a log to rescue when only a minority of the replicas is left.

The choice follows a view change (`stretto.replication.views.merge`), but without a quorum it cannot
be certain. Lengths alone do not decide: a follower that was cut off misses acknowledged requests,
and then appends those that clients send in vain.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from stretto.core.node import Message
from stretto.replication.legacy_records import unconverted
from stretto.replication.messages import Request, StoredChunk
from stretto.replication.records import RolledBack, request_of
from stretto.replication.rsm.log import Log


@dataclass(frozen=True, eq=False)
class Survivor:
    """The log of a replica or an observer.

    - `view`: the epoch and the view that it entered last; empty if it has the log of no view;
    - `committed`, `matched`: the positions up to which it knows its log to be committed, and to be that of the view's leader.
    """

    view: tuple[int, ...]
    committed: int
    matched: int
    log: Log

    def before_conversion(self, cluster_id: bytes) -> Survivor:
        """This survivor in the first format, from which it was converted to `cluster_id`."""
        log = unconverted(self.log, cluster_id)
        shift = self.log.start - log.start
        return Survivor(self.view, self.committed - shift, self.matched - shift, log)


def log_of(cluster_id: bytes, records: Iterable[Message]) -> Log:
    """The log that these records leave."""
    log = Log(0, cluster_id)
    for record in records:
        if isinstance(record, Request):
            log.append(request_of(record))
        elif isinstance(record, RolledBack):
            log.truncate(record.position)
        elif isinstance(record, StoredChunk) and record.following is None:
            log = Log(record.position, record.hash)
    return log


def best(survivors: Sequence[Survivor]) -> Survivor:
    """The survivor with all committed entries, then the latest view, then all matched entries, then those that most others have."""
    survivors = _with_longest_prefix(survivors, lambda each: each.committed)
    view = max(each.view for each in survivors)
    survivors = _with_longest_prefix([each for each in survivors if each.view == view], lambda each: each.matched)
    return _most_supported(survivors)


def _most_supported(survivors: Sequence[Survivor]) -> Survivor:
    """Wherever the logs part, follow the larger group, or else the longer log. A quorum has had each entry whose call was answered."""
    position = max(each.log.start for each in survivors)
    while len(survivors) > 1 and any(each.log.last > position for each in survivors):
        position += 1
        groups: dict[bytes, list[Survivor]] = {}
        for each in survivors:
            if each.log.last >= position:
                groups.setdefault(each.log.hash_at(position), []).append(each)
        survivors = max(groups.values(), key=lambda group: (len(group), max(each.log.last for each in group)))
    return survivors[0]


def _with_longest_prefix(survivors: Sequence[Survivor], known: Callable[[Survivor], int]) -> list[Survivor]:
    """Those whose log begins with the longest prefix that is `known` to any of them. A checkpoint is committed, so it is always known."""
    ends = [(min(max(known(each), each.log.start), each.log.last), each) for each in survivors]
    position, summary = max((end, each.log.hash_at(end)) for end, each in ends)
    return [each for each in survivors if each.log.matches(position, summary)]
