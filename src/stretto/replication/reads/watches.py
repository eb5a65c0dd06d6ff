"""Watches: a subscriber says which result of a query it holds, and gets a wakeup when this replica has another.

    watcher ---Query---------------------------> all replicas    an ordinary call; only calls give values
    watcher ---Subscribe(digest and query)-----> the leader      which repeats the query while its log grows
    watcher <--Published(an event at position 0)                 the result differs: call again

The replica compares results, and tracks no reads. So it misses no change, however a query reads the state, and a false wakeup costs one
call. It compares with the watcher's digest, never with its own last result: a value that changes and returns would strand a watcher that
has read it in between.

Each change of the log repeats all watched queries, which could take all of the leader's time. So they get a fixed share of it: more
queries make wakeups later, and take no more from writes. One slow query would use up that share, so slow ones have a lane of their own.

A leader that is cut off sees no changes. So a follower compares too, but only when it is asked. A subscriber asks each in turn.

A result may depend on the caller, and a missing wakeup confirms a guessed digest. So each key's topics are kept apart, run as that key,
and wake only that key's subscribers.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from stretto.core.node import Address
from stretto.core.state_machine import Interrupted
from stretto.core.watch_topics import watch_topic, watched_operation
from stretto.replication.admission import NEXT_ITERATION_NS
from stretto.replication.group import Status
from stretto.replication.part import Part, Shared
from stretto.replication.reads.events import Events
from stretto.replication.reads.queries import Queries
from stretto.replication.rsm.callers import key_name

_QUICK_DIVISOR, _SLOW_DIVISOR = 12, 25
"""A lane gets one part in so many of the time. A slow query also stalls the calls that arrive meanwhile, so it gets less."""
_SAVED_NS = 1_000_000_000
"""A lane can save up its share of this long."""
_SLICE_NS = 250_000
"""After so much work, the replica reads its sockets."""
_SLOW_NS, _SLOW_RUNS = 5_000_000, 2
"""A query is slow once so many runs in a row have taken longer than this. One such run may only have been preempted."""
_MAX_OVERRUNS = 4_096
_TICK_NS = 100_000_000
"""The interval at which the leader repeats queries that read the time, and at which it notices a log that has changed without a commit."""
_POLL_NS = 1_000_000_000
"""The delay of the wakeup for a query that only the log can answer, such as one that returns the time."""
_BAN_NS = 30_000_000_000
"""For how long a query is not repeated after the watchdog has had to interrupt it."""
_MAX_KEPT_BYTES = 256
"""The largest result that is kept. Comparing with it saves computing a digest."""


@dataclass(slots=True, eq=False)
class _Watched:
    """One topic of one key."""

    key_name: str | None
    """None if the host does not know it. A query that needs its caller then has no result."""
    topic: str
    operation: bytes
    call: int
    """A hash of the key's name and the operation. Unlike the topic, it stays when the result changes."""
    is_slow: bool
    due_ns: int
    """From then on, a query without a result counts as changed."""
    is_asked: bool = True
    """Whether a subscriber has named the topic since the last sweep."""
    is_queued: bool = False
    result: bytes | None = None
    """The watcher's result, once we have had it, unless it is large."""
    log_hash: bytes | None = None
    """The log at which we last had that result; None if it depended on the time."""


@dataclass(slots=True, eq=False)
class _Lane:
    """Queries that share a part of the time."""

    timer: str
    is_slow: bool
    queue: deque[_Watched] = field(default_factory=deque)
    """At the leader all the lane's topics, in rotation. At a follower, those that it was asked for."""
    left: int = 0
    """How many topics, from the queue's front, are still to be looked at."""
    log_hash: bytes = b""
    """The log for which `left` counts."""
    is_constant: bool = False
    """Whether each topic that was looked at for that log keeps its result while the log stays."""
    paid_ns: int = 0
    """The time at which the lane will have earned all that it has spent."""
    waived_ns: int = 0
    """The part of the present slice that it does not pay for."""

    def charge(self, took_ns: int, began_ns: int) -> None:
        """Pay for a slice."""
        divisor = _SLOW_DIVISOR if self.is_slow else _QUICK_DIVISOR
        self.paid_ns = max(self.paid_ns, began_ns - _SAVED_NS) + divisor * (took_ns - self.waived_ns)
        self.waived_ns = 0


class Watches(Part):
    """The part of a replica that repeats watched queries. It has no timer while there are none."""

    def __init__(self, shared: Shared, events: Events, queries: Queries) -> None:
        super().__init__(shared)
        self._events, self._queries = events, queries
        self._read_clock = queries.admission.read_clock
        self._watched: dict[tuple[str | None, str], _Watched] = {}  # by key name and topic; each is in at most one queue
        self._lanes = _Lane("quick watches", is_slow=False), _Lane("slow watches", is_slow=True)
        self._overruns: dict[int, int] = {}  # by call, how many of its last runs were long; oldest first
        self._bans: dict[int, int] = {}  # by call, the time from which it may be repeated again
        self._runs = 0
        self.timers = {lane.timer: partial(self._work, lane) for lane in self._lanes} | {"unwatched": self._sweep}

    # Topics

    def on_asked(self, client: Address, topics: Sequence[str]) -> None:
        """A subscriber waits for these topics. It repeats that about once a second."""
        name, is_leader, log_hash = key_name(self.port, client), self.group.is_leader, self.state.log.last_hash
        has_work = False
        for topic in topics:
            if (watched := self._watched.get((name, topic)) or self._add(name, topic)) is None:
                continue
            watched.is_asked = True
            if not watched.is_queued and (is_leader or watched.log_hash != log_hash):
                self._enqueue(watched)
                has_work = True
        if has_work:
            self._resume_all()

    def _add(self, name: str | None, topic: str) -> _Watched | None:
        if (operation := watched_operation(topic)) is None:
            return None
        if not self._watched:
            self.port.set_timer("unwatched", self._events.expiry_ns)
        call = hash((name, operation))
        watched = self._watched[name, topic] = _Watched(name, topic, operation, call, self._is_slow(call), self.port.now_ns + _POLL_NS)
        return watched

    def _enqueue(self, watched: _Watched) -> None:
        """Followers skip slow queries, since reads and commits would wait for them too."""
        if self.group.is_leader or not watched.is_slow:
            lane, watched.is_queued = self._lanes[watched.is_slow], True
            lane.queue.append(watched)
            lane.left = len(lane.queue)

    def _sweep(self) -> None:
        """Drop the topics that nobody has named since the last call, and the bans that are over."""
        self._bans = {call: until_ns for call, until_ns in self._bans.items() if until_ns > self.port.now_ns}
        if not all(watched.is_asked for watched in self._watched.values()):
            self._watched = {key: watched for key, watched in self._watched.items() if watched.is_asked}
            for lane in self._lanes:
                lane.queue = deque(watched for watched in lane.queue if watched.is_asked)
                lane.left = len(lane.queue)
            self._resume_all()
        for watched in self._watched.values():
            watched.is_asked = False
        if self._watched:
            self.port.set_timer("unwatched", self._events.expiry_ns)

    # Scheduling

    def tell(self) -> None:
        """More of the log may be committed."""
        if self._watched and self.group.is_leader:
            self._resume_all()

    def begin_view(self) -> None:
        """See `Part`. We may lead now, and an upgrade may have changed any result."""
        for lane in self._lanes:
            lane.is_constant = False
        for watched in self._watched.values():
            watched.log_hash = None
            if not watched.is_queued:
                self._enqueue(watched)
        self._resume_all()

    def _resume_all(self) -> None:
        for lane in self._lanes:
            if lane.queue:
                self._resume(lane, NEXT_ITERATION_NS)

    def _resume(self, lane: _Lane, delay_ns: int) -> None:
        self.port.set_timer(lane.timer, max(delay_ns, lane.paid_ns - self.port.now_ns))

    def _work(self, lane: _Lane) -> None:
        """Go on with a lane's rotation for one slice, and wake the watchers of the results that differ."""
        if self.group.status is not Status.NORMAL or self.state.is_sealed or self.state.is_applier:
            return  # the next view resumes
        queue, log_hash, is_leader = lane.queue, self.state.log.last_hash, self.group.is_leader
        if lane.log_hash != log_hash or not (lane.left or lane.is_constant):
            lane.left, lane.log_hash, lane.is_constant = len(queue), log_hash, True
        changed: dict[str | None, list[str]] = {}
        began_ns = now_ns = self._read_clock()
        while lane.left and now_ns - began_ns <= _SLICE_NS:
            lane.left -= 1
            watched = queue.popleft()
            if watched.log_hash != log_hash:
                has_changed = self._has_changed(watched, log_hash, now_ns)
                run_began_ns, now_ns = now_ns, self._read_clock()
                if now_ns - run_began_ns > _SLOW_NS or watched.call in self._overruns:
                    self._note_duration(watched, lane, now_ns - run_began_ns)
                if has_changed:
                    del self._watched[watched.key_name, watched.topic]
                    changed.setdefault(watched.key_name, []).append(watched.topic)
                    continue
                if watched.log_hash != log_hash:
                    lane.is_constant = False
            if not is_leader:
                watched.is_queued = False
            elif watched.is_slow is lane.is_slow:
                queue.append(watched)
            else:
                self._enqueue(watched)
                self._resume_all()
        self._end_slice(lane, began_ns, changed)

    def _end_slice(self, lane: _Lane, began_ns: int, changed: dict[str | None, list[str]]) -> None:
        for name, topics in changed.items():
            self._events.wake(topics, partial(self._has_key, name))
        took_ns = self._read_clock() - began_ns
        self._queries.admission.charge_query(took_ns)
        lane.charge(took_ns, began_ns)
        if lane.queue:
            self._resume(lane, NEXT_ITERATION_NS if lane.left else _TICK_NS)
            self.state.watch()

    def _has_key(self, name: str | None, client: Address) -> bool:
        return key_name(self.port, client) == name

    # One query

    def _has_changed(self, watched: _Watched, log_hash: bytes, now_ns: int) -> bool:
        """Run a query as its watcher's key. Returns whether the watcher should read again."""
        if self._bans and watched.call in self._bans:
            return False
        queries, state = self._queries, self.state
        self._runs += 1
        try:
            queries.answering, state.asker = (watched.operation,), watched.key_name  # `answering` lets the watchdog interrupt it
            result = queries.query(watched.operation)
        except Interrupted:
            self._bans[watched.call] = now_ns + _BAN_NS
            return True
        finally:
            queries.answering, state.asker = (), None
        if result is None:
            return now_ns >= watched.due_ns
        if result != watched.result:
            if watch_topic(watched.operation, result) != watched.topic:
                return True
            watched.result, watched.due_ns = result if len(result) <= _MAX_KEPT_BYTES else None, 0
        watched.log_hash = None if queries.has_read_time else log_hash
        return False

    def _note_duration(self, watched: _Watched, lane: _Lane, took_ns: int) -> None:
        """Count a long run, or forget those before a quick one.

        The quick lane pays only for the beginning of a long run, and neither lane for one that was interrupted. Its other queries would
        otherwise wait for many seconds.
        """
        overruns = self._overruns.pop(watched.call, 0) + 1
        if took_ns > _SLOW_NS:
            self._overruns[watched.call] = overruns
            if len(self._overruns) > _MAX_OVERRUNS:
                del self._overruns[next(iter(self._overruns))]
            if not lane.is_slow or watched.call in self._bans:
                lane.waived_ns += took_ns - _SLOW_NS
        watched.is_slow = self._is_slow(watched.call)

    def _is_slow(self, call: int) -> bool:
        return self._overruns.get(call, 0) >= _SLOW_RUNS

    # Introspection

    def metrics(self) -> dict[str, Any]:
        """See `Part`."""
        return {"watched_queries": len(self._watched), "watched_query_runs": self._runs}

    def snapshot(self) -> Any:
        return [[[watched.key_name, watched.topic, watched.log_hash] for watched in lane.queue] for lane in self._lanes]

    def check_invariants(self) -> None:
        queued = [watched for lane in self._lanes for watched in lane.queue]
        assert len(queued) == len(set(queued)), "a topic is queued twice"
        assert set(queued) == {watched for watched in self._watched.values() if watched.is_queued}
        assert all(lane.left <= len(lane.queue) for lane in self._lanes)
