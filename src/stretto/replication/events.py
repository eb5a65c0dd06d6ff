"""Events: what operations have published, sent to subscribers once it is committed.

    subscriber ---Subscribe(after, topics)---> one replica      again from time to time, and for the next events
    subscriber <---Published(last, events)---                   at once, and when more is committed

Committed entries never change, so one replica is enough. Each replica keeps the events of the entries that it has executed lately, outside
the replicated state. A subscriber that asks for older ones is told so, and asks another replica.

A replica that is cut off cannot know whether there is news. After `request_timeout_ms` it stops saying that there is none.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any

from stretto.core.node import Address, Message
from stretto.replication.messages import MadeEvents, Published, Subscribe
from stretto.replication.news import News
from stretto.replication.part import Part, Shared
from stretto.replication.records import EventHistory, Outcome

_KEPT_BYTES = 16_777_216
"""The bytes of events that a replica keeps."""

_EVENT_BYTES = 200
"""The bytes that an event takes besides its value."""

_MESSAGE_BYTES = 65_536
"""The bytes of events after which an answer takes no more. The events of one position are never split."""

_MOST_SUBSCRIBERS = 1_024


class Events(Part):
    """The part of a replica that keeps events and sends them to subscribers.

    - `start`: all events after this position are known. `history`: the committed events, by position.
    - `subscribers`: the waiting clients, each with its subscription.

    Parameters: `hasten` asks the leader's protocol to commit the log soon. It is called after a short interval if there are subscribers and
    uncommitted events. `cut_off_ns` returns for how long this node has been out of touch with the cluster.
    """

    def __init__(self, shared: Shared, hasten: Callable[[], None], cut_off_ns: Callable[[], int]) -> None:
        super().__init__(shared)
        self.start = self.state.committed  # a new member brings the state that it had as an observer, but no events
        self.history: list[tuple[int, MadeEvents]] = []
        self.subscribers: dict[Address, Subscribe] = {}
        self._bytes = 0
        self._hasten = hasten
        self._hastens = False
        self._cut_off_ns = cut_off_ns
        self._timeout_ns = shared.config.timeouts.ns("request_timeout")
        self._interval_ns = shared.config.timeouts.ns("conflict_interval")
        self.handlers = {Subscribe: self.on_subscribe}
        self.timers = {"events": self.on_timer}
        self.state.keeps_events = True

    def take_over(self, former: Events) -> None:
        """See `Part`. Subscribers go on where they were."""
        self.start, self.history, self._bytes = former.start, former.history, former._bytes

    def replay(self, record: Message) -> None:
        """Restore the events that were stored at an orderly stop."""
        if isinstance(record, Outcome) and record.history is not None:
            self.forget(record.history.start, record.history.events)

    def stored_history(self) -> EventHistory:
        """The kept events, for a final checkpoint."""
        return EventHistory(self.start, tuple(self.history))

    def tell(self, news: News) -> None:
        """Keep and send newly committed events. If there are subscribers, hasten the commit of the other events."""
        if news.installed:
            self.forget(news.installed, news.events)
        elif news.events:
            self.take(news.events)
        if self.state.events and self.subscribers and not self._hastens:
            self._hastens = True
            self.port.set_timer("events", self._interval_ns)

    def on_timer(self) -> None:
        """Ask for a commit, since subscribers wait for uncommitted events."""
        self._hastens = False
        self._hasten()

    def take(self, events: Sequence[tuple[int, MadeEvents]]) -> None:
        """Keep newly committed events, and send them to the waiting subscribers."""
        self.history += events
        self._bytes += sum(map(_size, events))
        for subscriber, wanted in list(self.subscribers.items()):
            self._tell(subscriber, wanted)
        if self._bytes > _KEPT_BYTES:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        """Drop the oldest events down to three quarters of the limit, so that dropping is rare."""
        dropped = 0
        while self._bytes > _KEPT_BYTES * 3 // 4:
            self._bytes -= _size(self.history[dropped])
            dropped += 1
        self.start = self.history[dropped - 1][0]
        del self.history[:dropped]

    def forget(self, position: int, later: Sequence[tuple[int, MadeEvents]] = ()) -> None:
        """The state up to `position` came as a checkpoint, which has no events. A subscriber that needs them has to ask another replica.

        `later`: the events that were committed since. They come first, since an answer covers all that is committed.
        """
        waiting = list(self.subscribers.items())
        self.subscribers.clear()
        self.start = position
        self.history = []
        self._bytes = 0
        self.take(later)
        for subscriber, wanted in waiting:
            self.on_subscribe(subscriber, wanted)

    def on_subscribe(self, source: Address, message: Subscribe) -> None:
        """Send the events after a position. If there are none yet, say so, and send them when they are committed."""
        if self.group.successor is not None:
            return self.group.redirect(source)
        self.subscribers.pop(source, None)
        if len(self.subscribers) >= _MOST_SUBSCRIBERS:
            del self.subscribers[next(iter(self.subscribers))]  # the oldest subscriber; it will ask again
        after = self.state.committed if message.after is None else message.after
        if after < self.start:
            return self.port.send(source, Published(message.number, self.group.life, self.group.leader, None, ()))
        self.subscribers[source] = wanted = Subscribe(message.number, after, message.topics)
        if not self._tell(source, wanted):
            last = max(after, self.state.committed)  # the subscriber has missed nothing up to here
            self.subscribers[source] = Subscribe(message.number, last, message.topics)
            if self._cut_off_ns() < self._timeout_ns:
                self.port.send(source, Published(message.number, self.group.life, self.group.leader, last, ()))
        return None

    def _tell(self, subscriber: Address, wanted: Subscribe) -> bool:
        """Send a subscriber the events that it wants. Returns whether there are any; then it has to ask for the next."""
        assert wanted.after is not None
        found: list[tuple[int, MadeEvents]] = []
        size, last = 0, self.state.committed
        for place in range(bisect_right(self.history, wanted.after, key=itemgetter(0)), len(self.history)):
            position, events = self.history[place]
            chosen = tuple(event for event in events if not wanted.topics or event[1] in wanted.topics)
            if chosen:
                found.append((position, chosen))
                size += _size(found[-1])
                if size >= _MESSAGE_BYTES:
                    last = position
                    break
        if not found:
            return False
        del self.subscribers[subscriber]
        self.port.send(subscriber, Published(wanted.number, self.group.life, self.group.leader, last, tuple(found)))
        return True

    def metrics(self) -> dict[str, Any]:
        """See `Part`."""
        return {"event_bytes": self._bytes, "subscribers": len(self.subscribers)}

    def snapshot(self) -> Any:
        """See `Part`."""
        return [self.start, self.history, list(self.subscribers.items()), self._hastens]


def _size(made: tuple[int, MadeEvents]) -> int:
    return sum(_EVENT_BYTES + len(topic) + len(value) for _, topic, value in made[1])
