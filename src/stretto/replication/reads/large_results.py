"""Large results: all replicas reply with a reference, and the client fetches the result once, from one of them.

    each replica ---reply(reference)---> client             as always: equal replies decide
    client ---GetResult(reference)---> one replica ---ResultReply(result)---> client

So a large result travels once, after a quorum has agreed on it, and as fast as the client takes it.
Replicas keep it for a while, outside the replicated state: any replica may send a result that fits
its reference. If no replica has the result any more, an operation that changed nothing is executed
again; any other call ends with `RequestTimeout`, even before its deadline.
"""

from __future__ import annotations

from itertools import islice
from typing import Any

from stretto.core.node import RECLAIMED, Address
from stretto.core.results import has_changed, is_reference
from stretto.replication.messages import GetResult, ResultReply
from stretto.replication.part import Part, Shared

_KEPT_BYTES = 33_554_432
"""The bytes of results that a replica keeps; at least two of the largest. Operations that changed something have a separate budget."""

_TRIMMED_BYTES = 2 << 20
"""The bytes of repeatable results that `evict` keeps; at least two results."""

_BURST, _BURST_NS = 8, 10_000_000_000
"""The factor by which results that cannot be computed again may exceed their budget, and the least time for that, in nanoseconds."""


class LargeResults(Part):
    """The part of a replica that keeps recent large results for clients to fetch.

    `_kept`: by reference, the oldest first. Results of operations that changed something are kept apart: those cannot run again.
    `_aging`: those of them that the running timer may drop; None without a timer.
    `_expiring`: the results that go when the timer "expire" fires, even within the budget.
    """

    def __init__(self, shared: Shared) -> None:
        super().__init__(shared)
        self._kept: dict[bool, dict[bytes, bytes]] = {False: {}, True: {}}
        self._bytes = {False: 0, True: 0}
        self._limit = max(_KEPT_BYTES, 2 * shared.config.limits.max_result_bytes)
        self._aging: set[bytes] | None = None
        self._expiring: set[bytes] = set()
        self.handlers = {GetResult: self.on_get_result}
        self.timers = {"results": self.on_timer, "expire": self._drop_expired}
        shared.state.on_large_result = self.keep

    def take_over(self, former: LargeResults) -> None:
        """See `Part`. Clients may not have fetched the results yet."""
        self._kept, self._bytes = former._kept, former._bytes

    def enter_view(self) -> None:
        """See `Part`. A replay, or the epoch before, may have left a burst."""
        self._watch_burst()

    def keep(self, reference: bytes, result: bytes) -> None:
        """Keep a result. Others are dropped for it, the oldest first."""
        changed = has_changed(reference)
        self._drop(reference)
        self._kept[changed][reference] = result
        self._bytes[changed] += len(result)
        while self._bytes[changed] > self._limit * (_BURST if changed else 1):
            self._drop(next(iter(self._kept[changed])))
        self._watch_burst()

    def _watch_burst(self) -> None:
        if self._aging is None and self._bytes[True] > self._limit and self.group.in_service:
            self._aging = set(self._kept[True])
            self.port.set_timer("results", _BURST_NS)

    def on_timer(self) -> None:
        """Drop the results beyond the budget that clients have had time to fetch."""
        for reference in list(self._kept[True]):
            if not self._aging or self._bytes[True] <= self._limit:
                break
            self._drop(reference)
        self._aging = None
        self._watch_burst()

    def expire(self) -> None:
        """Drop the present results once no client has asked for any of them for a while. They may be copies of deleted data."""
        self._expiring = {*self._kept[False], *self._kept[True]}
        if self._expiring:
            self.port.set_timer("expire", _BURST_NS)

    @property
    def evictable_bytes(self) -> int:
        """The bytes that `evict` can free."""
        newest = sum(map(len, islice(reversed(self._kept[False].values()), 2)))
        return max(0, self._bytes[False] - max(_TRIMMED_BYTES, newest))

    def evict(self, wanted_bytes: int) -> None:
        """Free this much by dropping the oldest repeatable results. A pipeline that has not fetched one yet loses it."""
        target = self._bytes[False] - min(wanted_bytes, self.evictable_bytes)
        while self._bytes[False] > target:
            self._drop(next(iter(self._kept[False])))

    def trim(self) -> None:
        """Memory is scarce: let the results expire, unless some are about to."""
        if not self._expiring:
            self.expire()

    def _drop_expired(self) -> None:
        before = sum(self._bytes.values())
        for reference in list(self._expiring):
            self._drop(reference)
        self.port.report(RECLAIMED, result_bytes=before - sum(self._bytes.values()))

    def _drop(self, reference: bytes) -> None:
        changed = has_changed(reference)
        self._bytes[changed] -= len(self._kept[changed].pop(reference, b""))
        self._expiring.discard(reference)
        if self._aging:
            self._aging.discard(reference)

    def on_get_result(self, source: Address, message: GetResult) -> None:
        """Send a client the result that it asks for."""
        reference = message.reference
        result = self._kept[has_changed(reference)].get(reference) if is_reference(reference) else None
        if reference in self._expiring:
            self.port.set_timer("expire", _BURST_NS)
        self.group.port.send(source, ResultReply(reference, result))

    def metrics(self) -> dict[str, Any]:
        return {"large_result_bytes": sum(self._bytes.values())}

    def snapshot(self) -> Any:
        return [*map(list, self._kept.values()), None if self._aging is None else sorted(self._aging), sorted(self._expiring)]
