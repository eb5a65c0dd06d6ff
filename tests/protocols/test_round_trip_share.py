"""The leader's share of requests that took one round trip, against what the clients experienced."""

from collections import defaultdict
from itertools import permutations
from random import Random
from statistics import mean

import pytest

from stretto.core.state_machine import NullMachine
from stretto.lab.simulation.network import GROUP, Delay, DirectNetwork, Links
from stretto.lab.simulation.run import Simulation
from stretto.lab.simulation.spec import SimulationSpec
from stretto.protocols.adaptive import ADAPTIVE
from stretto.protocols.adaptive.client import AdaptiveClient
from stretto.protocols.adaptive.messages import SPECULATIVE, AdaptiveReply, Conflict
from stretto.protocols.adaptive.round_trips import RECENT_SECONDS, RoundTripCounter
from stretto.replication.messages import Request
from stretto.testing.stage import CLIENT_BASE, Stage

MS = 1_000_000
SECOND = 1_000 * MS


@pytest.fixture
def took_one_round_trip(monkeypatch):
    """For each completed request: it was sent once, and a superquorum's first replies agreed without the help of the leader, replica 0."""
    verdicts, first_replies = [], defaultdict(dict)
    on_message, finish = AdaptiveClient.on_message, AdaptiveClient.finish

    def record_reply(client, source, message):
        if isinstance(message, AdaptiveReply):
            first_replies[message.session, message.number].setdefault(source, message)
        on_message(client, source, message)

    def record_verdict(client, sent, *arguments):
        replies = first_replies[sent.request.session, sent.request.number]
        agreeing = [reply for reply in replies.values() if 0 in replies and reply.hash == replies[0].hash]
        votes = sum(reply is replies[0] or reply.level == SPECULATIVE for reply in agreeing)
        verdicts.append(sent.transmissions == 1 and votes >= client._quorums.superquorum)
        finish(client, sent, *arguments)

    monkeypatch.setattr(AdaptiveClient, "on_message", record_reply)
    monkeypatch.setattr(AdaptiveClient, "finish", record_verdict)
    monkeypatch.setattr("stretto.protocols.adaptive.client.open_lone_calls", None)  # the compiled path does not call `finish`
    return verdicts


def share(replica):
    return replica.metrics()["one_round_trip_share"]


def simulated_share(**changes):
    settings = {"clients": 8, "sessions": 8, "operations": 600, "think_ns": MS // 2, **changes}
    simulation = Simulation(SimulationSpec("adaptive", checks=False, seed=1, **settings), ADAPTIVE)
    simulation.run()
    return share(simulation.lifecycle.replicas[0].node)


CONDITIONS = {
    "ordered": {},
    "0.3% reordered": {"links": Links(reorder=0.003), "think_ns": 0},
    "2% reordered": {"links": Links(reorder=0.02)},
    "10% reordered": {"links": Links(reorder=0.1)},
    "one client": {"links": Links(reorder=0.05), "clients": 1},
    "long links": {"links": Links(skew=Delay("uniform", 0, 15_000), between_replicas_ns=300_000)},
    "deadlines": {"links": Links(reorder=0.03), "order": "deadline"},
    "loss": {"links": Links(loss=0.05), "clients": 1, "sessions": 1, "operations": 100, "think_ns": 20 * MS},
    "dead follower": {"dead": 1},
    "slow follower": {"slow_ns": 3 * MS},
    "very slow follower": {"slow_ns": 40 * MS},
}


@pytest.mark.sampled
@pytest.mark.parametrize("replicas", [3, pytest.param(5, marks=pytest.mark.thorough)])
@pytest.mark.parametrize("condition", CONDITIONS)
def test_share_is_within_five_points_of_the_clients_count(took_one_round_trip, condition, replicas):
    reported = simulated_share(replicas=replicas, **CONDITIONS[condition])
    assert reported == pytest.approx(mean(took_one_round_trip), abs=0.05)


@pytest.mark.parametrize("skew_ns", [pytest.param(25, marks=pytest.mark.thorough), 20_000])
def test_share_is_true_while_clients_fall_back_to_unicast(took_one_round_trip, monkeypatch, skew_ns):
    carry, dropped = DirectNetwork.carry, []

    def carry_only_unicast(network, leaves_ns, source, destination, *arguments):
        if destination == GROUP:
            dropped.append(source)
        else:
            carry(network, leaves_ns, source, destination, *arguments)

    monkeypatch.setattr(DirectNetwork, "carry", carry_only_unicast)
    reported = simulated_share(links=Links(skew=Delay("uniform", 0, skew_ns)))
    assert dropped
    assert reported == pytest.approx(mean(took_one_round_trip), abs=0.05)


@pytest.mark.sampled
@pytest.mark.parametrize("replying", list(permutations(range(3))))
@pytest.mark.parametrize("callers", [(0, 1), (0, 0)], ids=["two clients", "one client"])
def test_both_requests_of_a_crossed_pair_are_delayed(took_one_round_trip, callers, replying):
    stage = Stage(ADAPTIVE, 3, NullMachine)
    clients = [stage.client(), stage.client()]
    for _ in range(20):
        for caller in callers:
            stage.call(clients[caller], b"x")
        for flight in reversed(stage.waiting(Request, to=2)):
            stage.deliver_one(flight)
        stage.deliver(Request)
        for replica in replying:
            stage.deliver(AdaptiveReply, source=replica)
        stage.run(MS)
    assert share(stage.replicas[0]) == pytest.approx(mean(took_one_round_trip))
    assert mean(took_one_round_trip) < 0.15


def test_only_the_leader_has_a_share_and_only_of_its_view():
    stage = Stage(ADAPTIVE, 3, NullMachine)
    client, leader = stage.client(), stage.replicas[0]
    stage.call(client, b"x")
    stage.run(50 * MS)
    assert list(map(share, stage.replicas)) == [1, None, None]
    leader.view_change.start_next("scenario")
    stage.run(50 * MS)
    assert list(map(share, stage.replicas)) == [None, None, None]


def test_a_conflict_beyond_the_log_counts_nothing():
    stage = Stage(ADAPTIVE, 3, NullMachine)
    stage.call(stage.client(), b"x")
    stage.run(50 * MS)
    stage.replicas[0].on_message(CLIENT_BASE, Conflict(0, 1 << 61, 1 << 61))
    assert share(stage.replicas[0]) == 1


def test_share_forgets_old_requests_even_without_further_samples():
    counter = RoundTripCounter()
    counter.start(100, 0)
    counter.on_delayed(1, 110)
    counter.sample(110, 0)
    counter.sample(140, SECOND)
    shares = [counter.metrics(140, (RECENT_SECONDS + later) * SECOND)["one_round_trip_share"] for later in range(3)]
    assert shares == [0.75, 1, None]


def test_overlapping_ranges_count_each_position_once():
    random, counter, delayed, last = Random(1), RoundTripCounter(), set(), 1_000
    counter.start(0, 0)
    for _ in range(300):
        first = last - random.randrange(100)
        last += random.choice([0, 1, 50, 10_000])
        first = random.choice([first, last])
        through = random.randint(first, last)
        counter.on_delayed(first, through)
        delayed.update(range(first, through + 1))
    assert counter.metrics(last, 0)["delayed_requests"] == len(delayed)
