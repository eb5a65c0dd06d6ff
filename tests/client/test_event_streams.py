"""The subscriptions and waiters of several clients against one replica's events, in virtual time."""

from random import Random
from types import SimpleNamespace

import pytest

from stretto.client.streams import Cursor, Streams
from stretto.core.config import ClusterConfig, Member
from stretto.replication.messages import GetTime, Subscribe, TimeReply, Waiting
from stretto.replication.reads.events import Events
from stretto.testing import RecordingPort
from support.clocks import MS, ClockPort

CONFIG = ClusterConfig(tuple(Member("127.0.0.1", 1 + index) for index in range(3)))
STEP_NS = 20_000_000


class World:
    def __init__(self, clients=1):
        self.state = SimpleNamespace(committed=1, events=[], machine=None, is_applier=False)
        self.group = SimpleNamespace(successor=None, cluster_id=b"life", leader=0)
        self.ports = {address: RecordingPort(address) for address in range(3 + clients)}
        shared = {"config": CONFIG, "group": self.group, "state": self.state, "pending": None}
        self.replicas = [Events(SimpleNamespace(port=self.ports[index], **shared), list, int, int) for index in range(3)]
        self.clients = [Streams(self.ports[3 + index], lambda: CONFIG) for index in range(clients)]
        self.down, self.is_lost, self.requests, self.turns = set(), bool, 0, {}

    def run(self, seconds):
        for _ in range(round(seconds * 1e9 / STEP_NS)):
            for address, port in self.ports.items():
                port.advance(STEP_NS)
                for name in list(port.timers) if address >= 3 else ():
                    if port.timers.get(name, 1 << 62) <= port.now_ns:
                        del port.timers[name]
                        self.clients[address - 3].on_timer(name)
            for source, port in self.ports.items():
                for destination, message in port.take_sent():
                    if self.down.isdisjoint((source, destination)) and not self.is_lost():
                        self.deliver(source, destination, message)

    def deliver(self, source, destination, message):
        if destination < 3:
            self.requests += 1
            self.replicas[destination].handlers[type(message)](source, message)
        else:
            self.clients[destination - 3].on_message(source, message)

    def publish(self, topic):
        self.state.committed += 1
        for replica in self.replicas:
            replica.take([(self.state.committed, ((0, topic, b""),))])
        return self.state.committed

    def subscribe(self, *topics, after=None, wants_more=lambda: True):
        def take(batch):
            positions.extend(position for position, _ in batch)
            return wants_more()

        positions, cursor = [], Cursor(frozenset(topics), after, b"life", list, take, pytest.fail)
        self.clients[0].add(cursor)
        return cursor, positions

    def join(self, client, name):
        """Returns the function that leaves."""
        queues = self.clients[client].wait_queues
        waiter = queues.join(7, self.ports[0].now_ns, lambda is_first: self.turns.update({name: is_first}))
        self.run(0.1)
        return lambda: (queues.leave(waiter), self.turns.pop(name))

    def first(self):
        return [name for name, is_first in self.turns.items() if is_first]


def test_idle_subscriptions_share_their_requests():
    world = World()
    received = [world.subscribe(f"setting {index}")[1] for index in range(200)]
    world.run(1)
    world.requests = 0
    world.run(1)
    assert world.requests <= 50
    position = world.publish("setting 0")
    world.run(0.1)
    assert received == [[position], *[[]] * 199]


def test_a_full_subscription_gets_no_more_and_delays_nobody():
    world = World()
    (cursor, slow), (_, fast) = world.subscribe("a", wants_more=bool), world.subscribe("a")
    world.run(1)
    assert world.clients[0].metrics() == {"streams": 1}
    for _ in range(3):
        world.publish("a")
        world.run(0.1)
    assert (slow, fast) == ([2], [2, 3, 4])
    world.clients[0].add(cursor)
    world.run(0.1)
    assert slow == fast


@pytest.mark.parametrize("seed", range(10))
def test_each_event_arrives_once_and_in_order_despite_merges_pauses_and_loss(seed):
    world, random, log, subscriptions = World(), Random(seed), [], []
    world.is_lost = lambda: random.random() < 0.15
    for step in range(400):
        if step % 25 == 0:
            topics, after = random.sample("abc", random.randrange(3)), random.randint(1, world.state.committed)
            subscriptions.append((topics, after, *world.subscribe(*topics, after=after, wants_more=lambda: random.random() < 0.8)))
        if random.random() < 0.2:
            log.append((topic := random.choice("abc"), world.publish(topic)))
        world.clients[0].add(random.choice(subscriptions)[2])
        world.run(0.02)
        world.clients[0].check_invariants()
    world.is_lost = bool
    for topics, after, cursor, positions in subscriptions:
        for _ in range(2):
            world.clients[0].add(cursor)
            world.run(0.3)
        assert positions == [position for topic, position in log if position > after and topic in (topics or "abc")]


@pytest.mark.parametrize("leader_fails", [False, True])
def test_waiters_become_first_in_the_order_of_their_arrival(leader_fails):
    world = World(3)
    leaves = [world.join(client, name) for name, client in enumerate([2, 0, 2, 2, 1, 0])]
    if leader_fails:
        world.down, world.group.leader = {0}, 2
        world.run(1)
    for name, leave in enumerate(leaves):
        assert world.first() == [name]
        leave()
        world.run(0.04)
    assert world.replicas[world.group.leader].snapshot()[-1] == []


def test_dead_waiters_expire_together():
    world = World(5)
    for client in range(5):
        world.join(client, client)
    world.down = {3, 4, 5}
    world.run(1.1)
    assert (world.turns[3], world.turns[4]) == (True, False)


def test_each_client_has_a_first_waiter_only_while_no_leader_replies():
    world = World(2)
    for name in range(4):
        world.join(name % 2, name)
    world.down = {0, 1, 2}
    world.run(1.5)
    assert world.first() == [0, 1]
    world.down = set()
    world.run(0.5)
    assert world.first() == [0]


def test_a_waiter_that_does_not_fit_is_not_stranded(monkeypatch):
    monkeypatch.setattr("stretto.replication.reads.wait_queues._MAX_ENTRIES", 2)
    world = World(3)
    for client in range(3):
        world.join(client, client)
    assert world.first() == [0, 2]


def test_contradictory_entries_do_not_raise():
    world, random = World(3), Random(0)
    for _ in range(300):
        entries = tuple(tuple(random.randint(-1, 1) for _ in range(3)) for _ in range(random.randrange(4)))
        world.deliver(random.randint(3, 5), 0, Waiting(entries))
        world.run(0.1)
    world.run(1)
    world.deliver(3, 0, Waiting(()))
    assert world.replicas[0].snapshot()[-1] == []


def test_a_client_finds_the_replica_beside_it_while_it_has_subscriptions():
    port, cursor = ClockPort(3), Cursor(frozenset(), 5, b"life", list, bool, pytest.fail)
    streams = Streams(port, lambda: CONFIG)
    streams.add(cursor)
    pings = {replica: message for replica, message in port.take_sent() if isinstance(message, GetTime)}
    for replica, delay_ms in (2, 1), (0, 19), (1, 0):
        port.advance(delay_ms * MS)
        streams.on_message(replica, TimeReply(pings[replica].sent_ns, 0))
    for _ in range(3):
        streams.on_timer("ask 0")
        assert 2 in {replica for replica, message in port.take_sent() if isinstance(message, Subscribe)}
    streams.remove(cursor)
    del port.timers["ping"]
    streams.on_timer("ping")
    assert (port.sent, port.timers) == ([], {})
