"""A follower sends events before it learns of their commit, but only those that no view change can lose."""

from random import Random

import pytest

from stretto.catalog import protocol
from stretto.protocols.adaptive.path_choice import PathChoice
from stretto.replication.clients.subscriber import Subscriber
from stretto.replication.messages import Heartbeat, Prepare, PrepareOk, Published, Request, Subscribe
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import Stage
from support.publishing_services import Shop

SUBSCRIBER = 1 << 21
SECOND = 1_000_000_000


class Cluster(Stage):
    """Replica 0 leads. A subscriber waits at it, and at replica 1."""

    def __init__(self, n=3):
        super().__init__(protocol("adaptive"), n, lambda: ServiceMachine(Shop), durable=True)
        self.caller = self.client()
        for what in "two", "sessions":
            self.order(what)
        self.run(SECOND // 10)
        self.before = self.replicas[0].state.committed
        for replica in 0, 1:
            self.subscribe(replica, self.before)
        self.lose(Published)

    def order(self, what):
        self.call(self.caller, ServiceCodec(Shop).encode("order", (what,)))

    def order_on_the_slow_path(self, what):
        self.replicas[0].slow_path.activate()
        self.order(what)
        self.deliver(Request, to=0)
        self.lose(Request)

    def subscribe(self, replica, after):
        self.replicas[replica].on_message(SUBSCRIBER, Subscribe(1, after, ("orders",)))

    def hasten(self):
        self.fire(0, "events")

    def heard(self):
        """The positions of the events that replica 1 has sent since the last call."""
        positions = [position for flight in self.waiting(Published, source=1) for position, _ in flight.message.events]
        self.lose(Published)
        return positions


@pytest.fixture(autouse=True)
def zones(monkeypatch):
    monkeypatch.setattr(PathChoice, "spans_zones", True)


@pytest.mark.thorough
@pytest.mark.parametrize(("first", "second"), [(Prepare, Heartbeat), (Heartbeat, Prepare)])
def test_a_follower_sends_an_event_once_it_and_the_leader_have_stored_the_entry(first, second):
    """A Prepare leaves before the leader's sync, so it proves nothing alone."""
    cluster = Cluster()
    cluster.order_on_the_slow_path("tea")
    cluster.hasten()
    assert cluster.deliver(first, to=1)
    assert cluster.heard() == []
    assert cluster.deliver(second, to=1)
    assert cluster.heard() == [cluster.before + 1]
    assert {replica.state.committed for replica in cluster.replicas} == {cluster.before}

    cluster.subscribe(1, cluster.before)
    assert cluster.heard() == [cluster.before + 1]
    cluster.subscribe(1, cluster.before + 1)
    cluster.deliver(PrepareOk)
    cluster.fire(0, "heartbeat")
    cluster.deliver(Heartbeat)
    assert (cluster.replicas[1].state.committed, cluster.heard()) == (cluster.before + 1, [])


def test_an_event_that_a_follower_has_sent_survives_the_leader():
    cluster = Cluster()
    cluster.order_on_the_slow_path("tea")
    cluster.hasten()
    cluster.deliver(to=1)
    assert cluster.heard() == [cluster.before + 1]
    sent = cluster.replicas[1].state.events[0]
    cluster.lose()
    for address in 0, 1, *(address for address in cluster.nodes if address > 2):
        cluster.crash(address)
    cluster.restart(0)
    cluster.run(5 * SECOND)
    assert cluster.replicas[2].events.history[-1] == sent


def test_a_follower_sends_no_event_of_its_own_order():
    cluster = Cluster()
    cluster.order("tea")
    cluster.deliver(Request, to=0)
    cluster.lose(Request)
    cluster.order("coffee")
    cluster.deliver(Request, to=1)
    cluster.hasten()
    assert cluster.deliver(Heartbeat, to=1)
    assert cluster.replicas[1].state.events
    assert cluster.heard() == []


def test_a_follower_and_the_leader_are_no_majority_of_five():
    cluster = Cluster(5)
    cluster.order_on_the_slow_path("tea")
    cluster.replicas[0].leader_log.send_heartbeat()
    cluster.deliver(Prepare, Heartbeat, to=1)
    assert cluster.replicas[1].leader_log.matched == cluster.before + 1
    assert cluster.heard() == []


def test_a_heartbeat_says_nothing_about_the_next_leader():
    cluster = Cluster()
    cluster.order_on_the_slow_path("tea")
    cluster.hasten()
    cluster.deliver(Heartbeat, to=2)
    cluster.lose()
    for address in 0, *(address for address in cluster.nodes if address > 2):
        cluster.crash(address)
    cluster.run(SECOND)
    cluster.caller = cluster.client()
    cluster.order("coffee")
    cluster.settle(lambda flight: not isinstance(flight.message, Heartbeat) and flight.source != 2)
    follower = cluster.replicas[2]
    assert follower.leader_log.matched > cluster.before
    assert follower.events.completed() == cluster.before


def test_the_leader_announces_its_sync_at_most_once_a_round_trip():
    cluster = Cluster()
    for what, heartbeats in ("tea", 1), ("coffee", 0):
        cluster.order_on_the_slow_path(what)
        cluster.hasten()
        assert cluster.lose(Heartbeat, to=1) == heartbeats


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(12))
def test_a_subscriber_beside_a_follower_gets_exactly_the_committed_events_although_one_replica_crashes(seed):
    cluster, random, heard = Cluster(), Random(seed), []

    def take(events):
        heard.extend(events)
        return True

    port = cluster._port(SUBSCRIBER)
    cluster.nodes[SUBSCRIBER] = Subscriber(port, cluster.config, (), cluster.before, b"", list, take, pytest.fail, beside=lambda: 1)
    for step in range(40):
        if step == 20:
            cluster.crash(seed % 3)
        cluster.order(f"order {step}")
        for _ in range(random.randrange(20)):
            if cluster.in_flight:
                cluster.deliver_one(random.choice(cluster.in_flight), again=random.random() < 0.2)
        if random.random() < 0.5:
            cluster.run(SECOND // 100, lambda _: random.random() < 0.8)
    cluster.run(2 * SECOND)
    assert len(heard) == 40
    assert heard == cluster.replicas[(seed + 1) % 3].events.history[-40:]
