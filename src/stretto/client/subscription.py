"""Events for programs: a subscription is an iterator over what operations have published, each event once and in the order of the log."""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Any, NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from stretto.client.waiter import Changes, Look
from stretto.core.config import ClusterConfig
from stretto.core.errors import ClusterReset, ConfigurationError, EventsMissed, StrettoError
from stretto.core.http import host_and_port
from stretto.core.membership import Membership
from stretto.core.node import Message
from stretto.core.protocol import ProtocolDefinition
from stretto.replication.messages import MadeEvents
from stretto.replication.subscribing import Subscriber
from stretto.runtime.client_host import ClientHost
from stretto.runtime.host import NodeHost
from stretto.runtime.shared_loop import SharedLoop
from stretto.runtime.sockets import NodeSockets
from stretto.services.threads import on_own_stack

_MOST_WAITING = 10_000
"""The number of events that may be queued for the program before the subscription stops fetching."""

_LAST_POSITION = (1 << 62) - 1
"""The greatest log position that a message can carry."""

_RETRANSMISSIONS = 20
"""The least time that a subscription waits for each replica, as a multiple of `client_retransmit_ms`: two of its intervals of asking."""

_decode = msgspec.msgpack.Decoder().decode


class Event(NamedTuple):
    """Something that an operation has published. `position`: of the log entry, which may hold several operations; `number`: of the
    event in that entry, from 0 on; `life`: which life of the cluster it belongs to."""

    topic: str
    value: Any
    position: int
    number: int
    life: bytes


def check_subscription(topics: Sequence[str], after: Event | int | None) -> None:
    """Raise TypeError unless all topics are text, and `after` an event or a position; ValueError if there is no such text or position."""
    if after is not None and type(after) not in (Event, int):
        raise TypeError(f"after= is an Event or a position, an int, not {after!r}")
    if isinstance(after, int) and not 0 <= after <= _LAST_POSITION:
        raise ValueError(f"after={after} is no position; these begin at 0")
    if isinstance(after, Event):  # a program may have stored it, and made it again
        if (type(after.position), type(after.number)) != (int, int) or not isinstance(after.life, bytes | bytearray | memoryview):
            raise TypeError(f"after= is an Event whose position and number are ints, and whose life is bytes, not {after!r}")
        if not 0 < after.position <= _LAST_POSITION:
            raise ValueError(f"after= is an Event at {after.position}, where none can be")
    for topic in topics:
        if not isinstance(topic, str):
            raise TypeError(f"a topic is a str, not {topic!r}; to go on after an event, write after=...")
        topic.encode()


def _value(encoded: bytes) -> Any:
    """Decode an event's value. An operation may nest it deeper than this thread's stack allows."""
    try:
        return _decode(encoded)
    except RecursionError:
        return on_own_stack(_decode, encoded)


class Source(NamedTuple):
    """How to reach the replicas or the observer that send events. `client`: the program's client, which is told of membership changes."""

    config: ClusterConfig
    message_types: Sequence[type[Message]]
    client: ClientHost


def source_of(definition: ProtocolDefinition, client: ClientHost, observer: str | None, timeout_ns: int = 0) -> Source:
    """Where events come from: the members, or the observer at this `HOST:PORT`. Raises ConfigurationError.

    The source's `request_timeout_ms` is raised to `timeout_ns`, and to the time that it takes to ask each replica in turn.
    """
    config, message_types = client.config, definition.message_types
    if observer is not None:
        if definition.observer is None:
            raise ConfigurationError(f"a cluster with the protocol {config.protocol} has no observers", key="observer")
        config, message_types = config.observed_at(host_and_port(observer, "observer")), definition.observer.message_types
    timeouts = config.timeouts
    timeout_ms = max(timeouts.request_timeout_ms, timeout_ns / 1e6, config.n * _RETRANSMISSIONS * timeouts.client_retransmit_ms)
    return Source(replace(config, timeouts=replace(timeouts, request_timeout_ms=timeout_ms)), message_types, client)


class Feed:
    """The node of a subscription, on an event loop; all methods are called there.

    `begun()` is called once the feed is sure to deliver all later commits. `take(events)` delivers events, and returns whether more are
    wanted now. `fail(error)` is called when no more events will come.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        source: Source,
        sockets: NodeSockets,
        topics: Sequence[str],
        after: Event | int | None,
        begun: Callable[[], None],
        take: Callable[[list[Event]], bool],
        fail: Callable[[StrettoError], None],
    ) -> None:
        self._seen = after if isinstance(after, Event) else None
        self._take, self._fail = take, fail
        self._has_ended = False
        config, message_types, self._client = source
        position, life = (after.position - 1, after.life) if isinstance(after, Event) else (after, b"")
        self._host = NodeHost(
            loop, config, message_types, sockets, member=None, report=lambda *_: None, succeeded=self._follow, failed=self._on_failure
        )
        self._subscriber = Subscriber(self._host, config, topics, position, life, begun, self._on_events, self._on_end)
        self._host.start(self._subscriber)

    def _follow(self, membership: Membership) -> None:
        """Follow a change of members and tell the client, which would not learn of it if the program makes no calls."""
        self._host.follow(membership)
        self._client.tell(membership)

    def _on_events(self, made: Sequence[tuple[int, MadeEvents]]) -> bool:
        if self._has_ended:
            return False
        life, seen = self._subscriber.life, self._seen
        events: list[Event] = []
        for position, several in made:
            for number, topic, value in several:
                try:
                    if seen is None or (position, number) > (seen.position, seen.number):
                        events.append(Event(topic, _value(value), position, number, life))
                except Exception as error:  # also if the system refuses memory or a thread
                    if events:
                        self._take(events)
                    self._end_as_missed(f"event {number} at position {position}, of {topic!r}, cannot be decoded ({error})")
                    return False
        return self._take(events)

    def _on_failure(self, error: BaseException) -> None:
        """The node has failed, as for lack of memory. It may count events as delivered that were not."""
        self._end_as_missed(f"the subscription has failed ({error!r})")

    def _end_as_missed(self, why: str) -> None:
        self._on_end(EventsMissed(f"{why}; subscribe from now on, and then read the state"))

    def _on_end(self, error: StrettoError) -> None:
        self._client.resets += isinstance(error, ClusterReset)
        self._has_ended = True
        self._fail(error)

    def go_on(self) -> None:
        """Resume fetching events."""
        if not self._has_ended:
            self._subscriber.go_on()

    def close(self) -> None:
        """Stop fetching events."""
        self._host.close()


MakeFeed: TypeAlias = Callable[[Callable[[], None], Callable[[list[Event]], bool], Callable[[StrettoError], None]], Feed]
"""Makes a feed that calls these functions: `begun`, `take` and `fail`."""


class Subscription:
    """Events for plain code. `Cluster.subscribe` makes it.

        with cluster.subscribe("orders") as events:
            for event in events:
                print(event.value)

    Iteration waits for the next event. It ends when the subscription is closed. It raises EventsMissed if the next events are not kept any
    more, ClusterReset if the cluster was started anew, ClusterUnavailable if no replica answers for long, and ClusterClosed if the cluster
    was closed, or if this thread may not wait.

    `check_may_wait` raises in that last case: in the network thread, and in the child of a fork.
    """

    def __init__(self, loop: SharedLoop, make: MakeFeed, check_may_wait: Callable[[], None]) -> None:
        self._loop = loop
        self._check_may_wait = check_may_wait
        self._pid = os.getpid()
        self._events: deque[Event] = deque()
        self._changes = Changes()
        self._error: StrettoError | None = None
        self.is_closed = self._is_full = self._has_begun = False
        self._feed: Feed | None = None
        loop.post(self._begin, make)

    def _begin(self, make: Callable[..., Feed]) -> None:
        if not self.has_ended:
            self._feed = make(self._begun, self._take, self.fail)

    def _begun(self) -> None:
        self._has_begun = True
        self._changes.tell()

    def wait_until_begun(self, seconds: float) -> bool:
        """Wait until the subscription is sure to deliver all later commits, or has failed. Returns False after a timeout."""
        look = Look(self._changes, seconds)
        while look.again():
            if self._has_begun or self._error is not None:
                return True
        return False

    def _take(self, events: list[Event]) -> bool:
        self._events += events
        self._is_full = len(self._events) > _MOST_WAITING
        self._changes.tell()
        return not self._is_full

    def _go_on(self) -> None:
        if self._is_full and not self._events:
            self._is_full = False
            assert self._feed is not None
            self._feed.go_on()

    @property
    def has_ended(self) -> bool:
        """Whether no more events will arrive, because the subscription is closed or has failed."""
        return self.is_closed or self._error is not None

    def fail(self, error: StrettoError) -> None:
        """Make iteration raise `error` after the queued events."""
        self._error = error
        self._changes.tell()

    def __iter__(self) -> Subscription:
        return self

    def __next__(self) -> Event:
        event = self.wait(None)
        if event is None:
            raise StopIteration
        return event

    def wait(self, seconds: float | None) -> Event | None:
        """The next event. None if there is none in this time, or if the subscription is closed. Raises as iteration does."""
        self._check_may_wait()
        look = Look(self._changes, seconds)
        while look.again() and not self.is_closed:
            error = self._error  # read first: all events are queued before it
            try:
                for event in iter(self._events.popleft, None):  # after a plain call, a signal's handler may run and drop the event
                    return event
            except IndexError:
                pass
            if error is not None:
                raise error
            if self._is_full:
                self._loop.post(self._go_on)
        return None

    def close(self) -> None:
        """End the subscription. A thread that waits for an event ends its iteration. In the child of a fork, this does nothing."""
        if os.getpid() == self._pid and not self.is_closed:
            self.is_closed = True
            self._changes.tell()
            self._loop.post(self._end)

    def end(self, error: StrettoError) -> None:
        """Fail the subscription and close its feed, because the event loop is ending."""
        self.fail(error)
        self._end()

    def _end(self) -> None:
        if self._feed is not None:
            self._feed.close()

    def __enter__(self) -> Subscription:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None) -> None:
        self.close()


class AsyncSubscription:
    """A subscription for asyncio: `async for event in cluster.subscribe("orders")`. `AsyncCluster.subscribe` makes it.

    `has_begun`: set once it is sure to deliver all later commits, or has ended. `is_entered`: whether `async with` waits for that.
    """

    def __init__(self, make: MakeFeed) -> None:
        self._events: deque[Event] = deque()
        self._changed = asyncio.Event()
        self._error: StrettoError | None = None
        self.is_closed = self.is_entered = self._is_full = False
        self.has_begun = asyncio.Event()
        self._feed = make(self.has_begun.set, self._take, self.fail)

    def _take(self, events: list[Event]) -> bool:
        self._events += events
        self._is_full = len(self._events) > _MOST_WAITING
        self._changed.set()
        return not self._is_full

    @property
    def has_ended(self) -> bool:
        """Whether no more events will arrive, because the subscription is closed or has failed."""
        return self.is_closed or self._error is not None

    def fail(self, error: StrettoError) -> None:
        """Make iteration raise `error` after the queued events."""
        self._error = error
        self.has_begun.set()
        self._changed.set()

    def __aiter__(self) -> AsyncSubscription:
        return self

    async def __anext__(self) -> Event:
        while not self._events and not self.is_closed:
            if self._error is not None:
                raise self._error
            self._changed.clear()
            await self._changed.wait()
        if self.is_closed:
            raise StopAsyncIteration
        event = self._events.popleft()
        if self._is_full and not self._events:
            self._is_full = False
            self._feed.go_on()
        return event

    def close(self) -> None:
        """End the subscription."""
        if not self.is_closed:
            self.is_closed = True
            self._feed.close()
            self.has_begun.set()
            self._changed.set()

    async def __aenter__(self) -> AsyncSubscription:
        """Wait until the subscription is sure to deliver all later commits."""
        self.is_entered = True
        try:
            await self.has_begun.wait()
        except asyncio.CancelledError:  # then `__aexit__` is not called
            self.close()
            raise
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None) -> None:
        self.close()
