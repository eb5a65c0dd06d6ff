"""How a subscriber asks: whom, how long, and when it gives up."""

from collections import deque
from collections.abc import Sequence

import pytest

from stretto.core.config import ClusterConfig, Member, Timeouts
from stretto.core.errors import ClusterUnavailable, EventsMissed, StrettoError
from stretto.replication.clients.subscriber import Subscriber
from stretto.replication.messages import MadeEvents, Published, Subscribe
from stretto.testing import RecordingPort

TEA: MadeEvents = ((0, "orders", b"\xc0"),)


class Subscription:
    """A subscriber that wants what comes after position 5, and what it has told.

    `source`, `number`, `after`: whom it has asked last, and that request; `takes`: whether it takes
    more after each reply.
    """

    def __init__(self, n: int, request_timeout_ms: int = 5_000, began_ns: int = 0, cluster_id: bytes = b"life") -> None:
        members = tuple(Member("127.0.0.1", 1 + index) for index in range(n))
        config = ClusterConfig(members, timeouts=Timeouts(request_timeout_ms=request_timeout_ms))
        self.port = RecordingPort(99)
        self.port.advance(began_ns)
        self.takes = True
        self.begun = 0
        self.heard = list[int]()
        self.ends = list[type[StrettoError]]()
        self.node = Subscriber(self.port, config, (), 5, cluster_id, self._begin, self._take, lambda error: self.ends.append(type(error)))
        self.look()

    def _begin(self) -> None:
        self.begun += 1

    def _take(self, events: Sequence[tuple[int, MadeEvents]]) -> bool:
        self.heard += [position for position, _ in events]
        return self.takes

    def look(self) -> int:
        """Look at what it has asked since the last time. Returns how much that is."""
        asked = self.port.take_sent()
        for self.source, request in asked:
            assert isinstance(request, Subscribe)
            self.number, self.after = request.number, request.after
        return len(asked)

    def answer(self, last: int | None, *events: int, number: int | None = None) -> None:
        """The replica that was asked last replies, as the leader."""
        made = tuple((position, TEA) for position in events)
        self.node.on_message(self.source, Published(number or self.number, b"life", self.source, last, made))
        self.look()

    def wait(self) -> int:
        """Let time pass until its timer fires. Returns how many requests it sends then."""
        self.port.advance(self.port.timers.pop("ask") - self.port.now_ns)
        self.node.on_timer("ask")
        return self.look()


def test_a_subscription_begins_with_the_first_usable_reply() -> None:
    subscription = Subscription(3)
    begun = list[int]()
    for last in (None, 6, 6):
        subscription.answer(last)
        begun.append(subscription.begun)
        subscription.wait()
    assert begun == [0, 1, 1]


def test_a_silent_replica_does_not_hide_the_one_that_has_the_events() -> None:
    """Replica 0 is silent, and replica 1 has lost its history."""
    subscription = Subscription(3)
    while subscription.source != 1:
        subscription.wait()
    subscription.answer(None)
    assert subscription.source == 2


def test_each_event_is_delivered_once() -> None:
    """A reply may come twice while nobody takes more, and that to an earlier request after the last one."""
    subscription = Subscription(1)
    subscription.takes = False
    subscription.answer(7, 7)
    subscription.answer(7, 7)
    assert subscription.heard == [7]
    subscription.takes = True
    subscription.node.go_on()
    subscription.look()
    previous = subscription.number
    subscription.wait()
    subscription.answer(9, 9)
    subscription.answer(9, 9, number=previous)
    assert subscription.heard == [7, 9]


def test_a_subscriber_stays_with_a_responsive_replica() -> None:
    subscription = Subscription(3)
    first = subscription.source
    for _ in range(5):
        subscription.answer(5)
        subscription.wait()
        assert subscription.source == first
    subscription.wait()
    assert subscription.source != first


@pytest.mark.parametrize("request_timeout_ms", [400, 5_000])
def test_events_are_missed_only_if_no_replica_has_them(request_timeout_ms: int) -> None:
    """One has forgotten them, one is down, and the third has them."""
    subscription = Subscription(3, request_timeout_ms)
    subscription.answer(None)
    subscription.wait()
    assert subscription.ends == []
    subscription.answer(7, 7)
    assert subscription.heard == [7]


@pytest.mark.parametrize("has_others", [False, True])
def test_an_ended_subscription_sends_no_requests(has_others: bool) -> None:
    """If the only replica that answers has forgotten the events, they are missed. That it had forgotten earlier ones says nothing."""
    subscription = Subscription(3)
    subscription.answer(None)
    if has_others:
        subscription.answer(7, 7)
    requests = 1
    while not subscription.ends:
        requests = subscription.wait()
    assert requests == 0
    assert subscription.ends == [ClusterUnavailable if has_others else EventsMissed]


def test_replies_to_a_previous_subscriber_of_the_address_are_not_taken() -> None:
    previous, subscription = Subscription(1), Subscription(1, began_ns=1_000_000)
    subscription.answer(9, 9, number=previous.number)
    subscription.answer(7, 7)
    assert subscription.heard == [7]


def test_events_arrive_although_the_source_is_partitioned() -> None:
    """That replica still takes itself for the leader, and has no new events. Of the others, one is down."""
    subscription = Subscription(5)
    node, port, cut_off = subscription.node, subscription.port, subscription.source
    subscription.answer(5)
    for _ in range(10):
        node.on_timer("ask")
        for replica, request in port.take_sent():
            assert isinstance(request, Subscribe)
            if replica == cut_off:
                node.on_message(replica, Published(request.number, b"life", cut_off, request.after, ()))
            elif replica != (cut_off + 1) % 5 and request.after == 5:
                node.on_message(replica, Published(request.number, b"life", replica, 7, ((7, TEA),)))
    assert subscription.heard == [7]


def test_a_position_beyond_the_end_of_the_log_is_refused() -> None:
    """It is from before a restore. The events up to it would be skipped."""
    subscription = Subscription(3, cluster_id=b"")
    for _ in range(50):
        subscription.answer(subscription.after or 2)
        subscription.wait()
        if subscription.ends:
            break
    assert (subscription.begun, subscription.ends) == (0, [EventsMissed])


def test_a_position_that_only_some_replicas_have_reached_is_taken() -> None:
    subscription = Subscription(3, cluster_id=b"")
    first = subscription.source
    subscription.answer(4)
    subscription.wait()
    assert subscription.source != first
    subscription.answer(9, 9)
    assert (subscription.begun, subscription.after) == (0, 5)
    subscription.answer(9, 7, 9)
    assert (subscription.begun, subscription.heard) == (1, [7, 9])


def test_an_interrupted_delivery_ends_the_subscription():
    class Interrupted(Subscription):
        def _take(self, events):
            raise KeyboardInterrupt

    subscriber = Interrupted(3)
    with pytest.raises(KeyboardInterrupt):
        subscriber.answer(7, 7)
    assert subscriber.ends == [EventsMissed]


@pytest.mark.parametrize(("last", "ends"), [(5, [EventsMissed]), (9, [])])
def test_a_subscriber_leaves_a_partitioned_replica_when_others_have_dropped_the_next_events(last, ends):
    """Replica 0 believes that it leads, and has committed up to `last`. The others keep only the events after position 8."""
    subscription = Subscription(3)
    port, node = subscription.port, subscription.node
    node.on_message(subscription.source, Published(subscription.number, b"life", 0, 5, ()))
    for _ in range(20):
        while asked := port.take_sent():
            for replica, request in asked:
                reported = last if replica == 0 else None if request.after < 8 else 9
                node.on_message(replica, Published(request.number, b"life", 0, reported, ()))
        if "ask" in port.timers:
            port.advance(port.timers.pop("ask") - port.now_ns)
            node.on_timer("ask")
    assert subscription.ends == ends


def run_with_slow_replicas(n, delay_s, after):
    """Run an idle subscriber for a minute. Returns whether it has begun, its errors, and its requests in the last 20 s. Replica 0 leads."""
    config = ClusterConfig(tuple(Member("127.0.0.1", 1 + index) for index in range(n)), timeouts=Timeouts(request_timeout_ms=100_000))
    port, begun, ends, replies, requests = RecordingPort(99), [], [], deque(), 0
    node = Subscriber(port, config, (), after, b"life", lambda: begun.append(True), bool, ends.append)
    while port.now_ns < 60e9 and not ends:
        for replica, request in port.take_sent():
            requests += port.now_ns >= 40e9
            replies.append((port.now_ns + round(delay_s * 1e9), replica, Published(request.number, b"life", 0, 5, ())))
        if replies and replies[0][0] <= port.timers["ask"]:
            due_ns, replica, reply = replies.popleft()
            port.advance(due_ns - port.now_ns)
            node.on_message(replica, reply)
        else:
            port.advance(port.timers.pop("ask") - port.now_ns)
            node.on_timer("ask")
    return bool(begun), ends, requests


@pytest.mark.parametrize("n", [1, 3, 5])
@pytest.mark.parametrize("delay_s", [0.3, 1.3, 4.1])
@pytest.mark.parametrize("after", [None, 5])
def test_a_late_reply_begins_a_subscription(n, delay_s, after):
    assert run_with_slow_replicas(n, delay_s, after)[:2] == (True, [])


@pytest.mark.parametrize("n", [1, 3, 5])
@pytest.mark.parametrize("delay_s", [0.3, 1.3, 4.1, 1_000])
def test_slow_or_silent_replicas_get_about_as_many_requests_as_quick_ones(n, delay_s):
    quick, slow = (run_with_slow_replicas(n, each, 5)[2] for each in (0.001, delay_s))
    assert 0 < slow <= 1.25 * quick


def test_late_events_are_delivered_once_whichever_replica_sends_them():
    subscription = Subscription(3)
    first, number = subscription.source, subscription.number
    for _ in range(4):
        subscription.wait()
    for replica in (first, subscription.source):
        subscription.node.on_message(replica, Published(number, b"life", first, 7, ((7, TEA),)))
    assert (subscription.heard, subscription.look(), subscription.after) == ([7], 1, 7)


def test_a_quick_reply_ends_the_backoff():
    subscription = Subscription(1)
    port = subscription.port
    first_ns = port.timers["ask"] - port.now_ns
    for _ in range(4):
        subscription.wait()
    assert port.timers["ask"] - port.now_ns > first_ns
    subscription.answer(6, 6)
    subscription.answer(7, 7)
    assert port.timers["ask"] - port.now_ns == first_ns


def test_the_backoff_delays_neither_a_failover_nor_the_timeout():
    subscription = Subscription(3)
    port = subscription.port
    first_ns = port.timers["ask"]
    subscription.wait()
    subscription.wait()
    assert port.now_ns == 2 * first_ns
    while not subscription.ends:
        subscription.wait()
    assert 5e9 <= port.now_ns < 5e9 + first_ns


class Beside:
    """A subscriber beside replica 1 that wants what comes after this position. Replica 0 leads."""

    def __init__(self, after=5):
        config = ClusterConfig(tuple(Member("127.0.0.1", 1 + index) for index in range(3)))
        self.port, self.heard = RecordingPort(99), []
        self.node = Subscriber(self.port, config, (), after, b"life", list, self._take, pytest.fail, 0, lambda: 1)

    def _take(self, events):
        self.heard += [position for position, _ in events]
        return True

    def asked(self):
        return dict(self.port.take_sent())

    def reply(self, replica, request, *positions, cluster_id=b"life"):
        events = tuple((position, TEA) for position in positions)
        self.node.on_message(replica, Published(request.number, cluster_id, 0, max(positions, default=request.after or 5), events))


@pytest.mark.parametrize(("first", "second"), [(0, 1), (1, 0)])
def test_each_event_is_taken_once_from_the_leader_or_the_replica_beside(first, second):
    subscriber = Beside()
    requests = subscriber.asked()
    subscriber.reply(first, requests[first], 6, 7)
    assert subscriber.heard == [6, 7]
    subscriber.reply(second, requests[second], 6, 7, 8)
    assert subscriber.heard == [6, 7, 8]
    assert subscriber.asked()[1].after == 8


def test_a_distant_leader_gets_one_request_a_round_trip_and_its_late_replies_repeat_nothing():
    subscriber = Beside()
    to_leader, request = subscriber.asked().values()
    for position in 6, 7, 8:
        subscriber.reply(1, request, position)
        ((replica, request),) = subscriber.asked().items()
        assert (replica, request.after) == (1, position)
    subscriber.reply(0, to_leader)
    subscriber.reply(0, to_leader, 6)
    assert subscriber.heard == [6, 7, 8]
    assert subscriber.asked()[0].after == 8


def test_events_from_beside_do_not_count_if_they_may_follow_a_gap_or_are_of_another_cluster():
    """A late copy of a request without a position is answered from a later one."""
    subscriber = Beside(after=None)
    ((_, first),) = subscriber.asked().items()
    subscriber.reply(0, first)
    subscriber.reply(1, first, 9)
    subscriber.reply(1, subscriber.asked()[1], 9, cluster_id=b"other")
    assert subscriber.heard == []
