"""The dashboard's bounded history: a row of figures for each second, and a list of events."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from stretto.core.config import ClusterConfig
from stretto.runtime.admin.member_status import SILENT, MemberStatus
from stretto.runtime.admin.metrics import spoken_name
from stretto.runtime.admin.status import leader_of, one_round_trip_share, statuses_of

MAX_ROWS = 3_600
MAX_EVENTS = 200

Members = Sequence[dict[str, Any]]
"""As `stretto.runtime.admin.status.ask_members` returns them."""

_Counter = Callable[[MemberStatus], int | None]


class Row(NamedTuple):
    """A cluster's figures for the second before `time_s`. Unknown values are None.

    - `operations`, `queries`, `rolled_back`: how many a second; the last are requests, over all replicas;
    - `median_ms`, `p99_ms`: how long calls took that the dashboard made;
    - `slow_share`: the share of recent requests that took more than one round trip: 1 - `one_round_trip_share`.
    """

    time_s: float
    operations: float | None
    queries: float | None
    median_ms: float | None
    p99_ms: float | None
    slow_share: float | None
    rolled_back: float | None


class Event(NamedTuple):
    """An entry in the event list. `kind`: `view`, `lost`, `back` or `members`."""

    time_s: float
    kind: str
    text: str


class History:
    """The last hour of a cluster.

    `rows` and `events` are in chronological order. `state` is the current configuration and its members' latest replies.
    """

    def __init__(self, config: ClusterConfig) -> None:
        self.rows: deque[Row] = deque(maxlen=MAX_ROWS)
        self.events: deque[Event] = deque(maxlen=MAX_EVENTS)
        self.state: tuple[ClusterConfig, Members] = (config, ())
        self._leader: tuple[int, int, int] | None = None  # with its epoch and view
        self._statuses: dict[str, MemberStatus] = {}  # those of `state`, by HOST:PORT
        self._asked_s = 0.0

    def add(
        self, time_s: float, config: ClusterConfig, members: Members, own_calls: int, latency_ms: tuple[float | None, float | None]
    ) -> None:
        """Record the members' replies. `own_calls`: how many operations since the last poll were the dashboard's."""
        previous = {member["address"]: member for member in self.state[1]}
        if previous:
            self.events += _changes(time_s, config, previous, members)
        statuses = statuses_of(members)
        addresses = [member["address"] for member in members]
        self.events += self._new_leader(time_s, config, statuses)
        if previous and time_s > self._asked_s:
            pairs = [(self._statuses.get(addresses[index], SILENT), status) for index, status in enumerate(statuses[: config.n])]
            operations, queries, rolled_back = _rates(pairs, time_s - self._asked_s, own_calls)
            share = one_round_trip_share(config, members)
            self.rows.append(Row(time_s, operations, queries, *latency_ms, None if share is None else 1 - share, rolled_back))
        self.state, self._asked_s = (config, members), time_s
        self._statuses = dict(zip(addresses, statuses, strict=True))

    def _new_leader(self, time_s: float, config: ClusterConfig, statuses: Sequence[MemberStatus]) -> Iterator[Event]:
        address = leader_of(config, statuses)
        if address is not None:
            status = statuses[address]
            previous, self._leader = self._leader, (status.epoch, status.view, address)
            if previous not in (None, self._leader):
                yield Event(time_s, "view", f"replica {address} leads view {status.view}")


def _changes(time_s: float, config: ClusterConfig, previous: dict[str, dict[str, Any]], members: Members) -> Iterator[Event]:
    """Events for members that joined, left, failed or recovered. `previous`: their previous replies, by HOST:PORT."""
    present = {member["address"]: member for member in members}
    came, left = (
        ", ".join(sorted(these - others)) for these, others in ((present.keys(), previous.keys()), (previous.keys(), present.keys()))
    )
    if came or left:
        changes = [f"{host_ports} {what}" for host_ports, what in ((came, "joined"), (left, "left")) if host_ports]
        yield Event(time_s, "members", f"the members changed: {', '.join(changes)}")
    for address, (host_port, now) in enumerate(present.items()):
        if host_port in previous and previous[host_port]["state"] != now["state"]:
            is_back = now["state"] == "running"
            what = "replies again" if is_back else "does not reply"
            yield Event(time_s, "back" if is_back else "lost", f"{spoken_name(config, address)} {what}")


def _rates(replicas: Sequence[tuple[MemberStatus, MemberStatus]], seconds: float, own_calls: int) -> tuple[float | None, ...]:
    """Operations, queries and rollbacks per second. `replicas`: the status of each, then and now."""
    same = [(previous, status) for previous, status in replicas if previous.pid == status.pid]

    def both(counter: _Counter) -> list[tuple[int, int]]:
        """The count then and now, of each process that reported it both times."""
        counts = ((counter(previous), counter(status)) for previous, status in same)
        return [(before, now) for before, now in counts if before is not None and now is not None]

    def grown(counter: _Counter) -> float | None:
        """The cluster's own count is that of the replica which has the most. Others may be catching up."""
        counts = both(counter)
        return max(0.0, max(now for _, now in counts) - max(before for before, _ in counts)) if counts else None

    def counted(counter: _Counter) -> list[float]:
        """By how much the count of each process has grown."""
        return [now - before for before, now in both(counter)]

    operations = grown(lambda status: status.operations)
    if grown(lambda status: status.reported_committed) == 0:
        operations = 0.0  # they are in a log, and nobody has committed them
    queries, rolled_back = counted(lambda status: status.queries), counted(lambda status: status.rolled_back_operations)
    return (
        None if operations is None else max(0.0, operations - own_calls) / seconds,
        max(queries) / seconds if queries else None,
        sum(rolled_back) / seconds if rolled_back else None,
    )
