"""A leader that hears no client, though the replicas hear each other: its followers forward what it lacks, and then one of them leads."""

from collections.abc import Callable, Sequence
from typing import cast

import pytest
from acting import MS, open_sessions, operations

from stretto.catalog import protocol
from stretto.core.framing import Framing
from stretto.core.node import Client
from stretto.core.state_machine import NullMachine
from stretto.protocols.adaptive.replica import AdaptiveReplica
from stretto.protocols.multipaxos import MULTIPAXOS
from stretto.replication.leader.forwarding import MAX_WATCHED
from stretto.replication.messages import OPEN_SESSION, Forward, Heard, Heartbeat, Prepare, Request
from stretto.replication.replica import Replica
from stretto.replication.views.multicast_health import INTERVAL_NS, MANY
from stretto.testing.stage import CLIENT_BASE, InFlight, Stage, StagePort
from support.kinds import all_if_thorough

PROTOCOLS = ("adaptive", "speculative", "multipaxos", "multipaxos-batched", "fastpaxos", "nopaxos")


def stage_of(name: str, n: int) -> tuple[Stage, list[Replica]]:
    stage = Stage(protocol(name), n, NullMachine)
    return stage, cast(list[Replica], stage.replicas)


def hears_only_replicas(stage: Stage, deaf: int, *, mute: bool) -> Callable[[InFlight], bool]:
    """Nothing but what replicas send reaches this one. `mute`: and nothing from it reaches anyone but them."""

    def arrives(flight: InFlight) -> bool:
        n = stage.config.n
        return not (flight.destination == deaf and flight.source >= n) and not (mute and flight.source == deaf and flight.destination >= n)

    return arrives


# Clients of Multi-Paxos first ask only the leader. If that neither hears nor reaches them, they are answered, but not within this time.
CASES = [(name, n, mute) for name in PROTOCOLS for n in (3, 5) for mute in (False, True) if not (mute and name.startswith("multipaxos"))]


@pytest.mark.sampled
@pytest.mark.parametrize(("name", "n", "mute"), all_if_thorough(CASES, *(case for case in CASES if case[1] == 3)))
def test_service_goes_on_when_the_leader_hears_no_client(name: str, n: int, mute: bool) -> None:
    stage, replicas = stage_of(name, n)
    (client,) = open_sessions(stage, 1)
    arrives = hears_only_replicas(stage, 0, mute=mute)
    first = min(replica.state.committed for replica in replicas) + 1
    for number in range(30):
        handle = stage.call(client, b"%d" % number)
        stage.run(200 * MS, arrives)
        assert stage.results.get(handle) == b"", number
    made = [b"%d" % number for number in range(30)]
    for replica in replicas:  # the log of NOPaxos may have a request twice; it takes effect once
        assert list(dict.fromkeys(operations(replica, first))) == made
    if name != "speculative":  # there, each commit without a superquorum begins a view
        assert {replica.view for replica in replicas} == {1}


def test_a_leader_that_hears_some_client_leads_on() -> None:
    stage, replicas = stage_of("multipaxos", 3)
    one, two = open_sessions(stage, 2)
    unheard = next(address for address, node in stage.nodes.items() if node is one)
    for _ in range(40):
        handles = [stage.call(client, b"x") for client in (one, two)]
        stage.run(100 * MS, lambda flight: (flight.source, flight.destination) != (unheard, 0))
        assert [stage.results.get(handle) for handle in handles] == [b"", b""]
    assert {replica.view for replica in replicas} == {0}


@pytest.mark.parametrize("name", ["adaptive", "speculative", "multipaxos", "fastpaxos"])
def test_a_forwarded_request_takes_effect_once(name: str) -> None:
    """Its client's own message comes after the forwarded ones, and copies of these come later still."""
    stage, replicas = stage_of(name, 3)
    (client,) = open_sessions(stage, 1)
    first = replicas[0].state.committed + 1
    handle = stage.call(client, b"once")
    (late,) = stage.waiting(Request, to=0)
    for follower in (1, 2):
        replicas[follower].on_message(late.source, late.message)
    stage.lose(Request)
    copies: list[InFlight] = []

    def keep_copies(flight: InFlight) -> bool:
        if isinstance(flight.message, Forward):
            copies.append(flight)
        return not isinstance(flight.message, Request)

    stage.run(60 * MS, keep_copies)
    assert copies
    assert stage.results[handle] == b""
    for flight in [late, *copies, late]:
        replicas[0].on_message(flight.source, flight.message)
    stage.run(60 * MS)
    assert [operations(replica, first) for replica in replicas] == [[b"once"]] * 3


@pytest.mark.parametrize("name", ["adaptive", "multipaxos"])
def test_a_request_is_forwarded_after_two_heartbeats_and_not_after_two_prepares(name: str) -> None:
    """These come quickly one after the other, and the request may just be on its way to the leader."""
    stage, (leader, follower, _) = stage_of(name, 3)
    one, two = open_sessions(stage, 2)
    if isinstance(leader, AdaptiveReplica):
        leader.slow_path.activate()
        stage.call(two, b"told so by the answer")
        stage.settle()
    stage.call(one, b"x")
    (late,) = stage.waiting(Request, to=0)
    stage.lose()
    follower.on_message(late.source, late.message)
    for _ in range(4):
        stage.call(two, b"y")
        stage.deliver(Request)
        assert stage.deliver(Prepare, to=1) == 1
        assert not stage.waiting(Forward)
        stage.settle()
    for _ in range(2):
        assert not stage.waiting(Forward)
        stage.fire(0, "heartbeat")
        stage.deliver(Heartbeat, to=1)
    assert stage.waiting(Forward)


@pytest.mark.thorough
def test_at_each_heartbeat_one_datagram_is_forwarded_at_most() -> None:
    """An overloaded leader is late with everything. It must not get all of it from each follower too."""
    stage, replicas = stage_of("multipaxos", 3)
    clients = open_sessions(stage, 200)
    for client in clients:
        stage.call(client, bytes(50))
    for flight in stage.waiting(Request):
        replicas[1].on_message(flight.source, flight.message)
    stage.lose(Request)
    sent: list[Forward] = []

    def is_no_forward(flight: InFlight) -> bool:
        if isinstance(flight.message, Forward):
            sent.append(flight.message)
        return not isinstance(flight.message, Forward | Request)

    stage.run(100 * MS, is_no_forward)
    framing = Framing(bytes(8), 1, MULTIPAXOS.message_types, stage.config.limits.max_datagram_bytes)
    assert 5 <= len(sent) <= 10  # a heartbeat each 10 ms
    assert all(len(framing.pack([message])[0]) == 1 for message in sent)
    assert all(len(message.requests) > 10 for message in sent)


def counting(monkeypatch: pytest.MonkeyPatch) -> tuple[list[int], list[int]]:
    """How many multicasts have come to each of three replicas, which the test sets, and who has joined the group again."""
    counts, joined = [0, 0, 0], list[int]()
    monkeypatch.setattr(StagePort, "multicasts", property(lambda port: counts[port.address]))
    monkeypatch.setattr(StagePort, "join_group", lambda port: joined.append(port.address))
    return counts, joined


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
def test_a_leader_that_hears_no_multicast_joins_the_group_again_and_lets_another_lead(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    counts, joined = counting(monkeypatch)
    stage, replicas = stage_of(name, 3)
    for _ in range(30):
        counts[1:] = [count + 1 for count in counts[1:]]  # however slowly they come
        stage.run(1_000 * MS)
    assert set(joined) == {0}
    assert [replica.metrics()["hears_multicast"] for replica in replicas] == [False, True, True]
    assert len({replica.view for replica in replicas}) == 1
    assert replicas[0].view in (1, 2)  # only one view has begun, and its leader hears
    counts[0] += 1
    assert replicas[0].metrics()["hears_multicast"]


@pytest.mark.thorough
@pytest.mark.usefixtures("never_quiesces")
def test_a_member_that_was_restarted_counts_from_0(monkeypatch: pytest.MonkeyPatch) -> None:
    """So what it says is compared with that, and not with what it had said before."""
    counts, joined = counting(monkeypatch)
    stage, _ = stage_of("adaptive", 3)
    counts[1] = 100 * MANY
    stage.run(3_000 * MS)
    assert not joined
    counts[1] = 0
    stage.run(2_000 * MS)
    for _ in range(3):
        counts[1] += 2 * MANY
        stage.run(1_000 * MS)
    stage.run(1_000 * MS)
    assert 0 in joined


def test_few_multicasts_may_be_lost_by_chance(monkeypatch: pytest.MonkeyPatch) -> None:
    counts, joined = counting(monkeypatch)
    stage, replicas = stage_of("adaptive", 3)
    for _ in range(8):
        counts[1:] = [count + MANY - 1 for count in counts[1:]]
        stage.run(1_000 * MS)
        counts[0] += 1
        stage.run(1_000 * MS)
    assert not joined
    assert {replica.view for replica in replicas} == {0}


@pytest.mark.parametrize("queue", ["kept", "lost"])
def test_a_leader_that_was_paused_is_judged_by_what_comes_afterwards(monkeypatch, queue):
    """The others have told of many multicasts meanwhile. A stopped process finds all of that, a machine that slept only the last."""
    counts, joined = counting(monkeypatch)
    stage, (leader, *_) = stage_of("adaptive", 3)
    stage.run(2_000 * MS)
    counts[0] = 5 * MANY * (queue == "kept")
    for second in range(1, 6) if queue == "kept" else [6]:
        leader.on_message(1, Heard(leader.group.incarnations, second * MANY))
    for _ in range(3):  # and then no call is made
        stage.now_ns += INTERVAL_NS
        leader.on_message(1, Heard(leader.group.incarnations, 6 * MANY))
    assert leader.metrics()["hears_multicast"]
    assert not joined


def test_a_leader_that_has_left_its_view_transfers_no_leadership(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is to lead the next one, which has not started yet."""
    counting(monkeypatch)
    stage, (leader, *_) = stage_of("adaptive", 3)
    leader.view_change.start(3, "scenario")
    for multicasts in (0, MANY, 2 * MANY):
        leader.on_message(1, Heard(leader.group.incarnations, multicasts))
        stage.now_ns += INTERVAL_NS
    assert leader.metrics()["hears_multicast"] is False
    assert leader.view == 3


def test_a_follower_that_hears_no_multicast_changes_no_view(monkeypatch: pytest.MonkeyPatch) -> None:
    counting(monkeypatch)
    stage, (_, follower, _) = stage_of("adaptive", 3)
    for multicasts in (0, MANY, MANY, 2 * MANY):  # a second without calls clears no doubt
        follower.on_message(2, Heard(follower.group.incarnations, multicasts))
        stage.now_ns += INTERVAL_NS
    assert (follower.metrics()["hears_multicast"], follower.view) == (False, 0)


def test_a_request_that_is_larger_than_a_datagram_is_forwarded_alone() -> None:
    stage, (_, r1, _) = stage_of("adaptive", 3)
    for number in (1, 2):
        r1.forwarding.keep(Request(CLIENT_BASE, OPEN_SESSION, number, 0, 0, (bytes(100_000),)))
    for _ in range(2):
        r1.forwarding.compare(0)
    (flight,) = stage.waiting(Forward)
    assert len(cast(Forward, flight.message).requests) == 1


def test_a_request_is_forwarded_if_the_leader_lacks_it_at_two_heartbeats_and_not_any_more_when_it_has_it() -> None:
    """At the first one, it may still be on its way to the leader."""
    stage, (_, r1, _) = stage_of("multipaxos", 3)
    (client,) = open_sessions(stage, 1)
    handle = stage.call(client, b"x")
    for flight in stage.waiting(Request):
        r1.on_message(flight.source, flight.message)
    stage.lose(Request)
    forwarded = []
    for _ in range(2):
        stage.fire(0, "heartbeat")
        stage.deliver(Heartbeat, to=1)
        forwarded.append(len(stage.waiting(Forward)))
    assert forwarded == [0, 1]
    stage.settle()
    assert stage.results[handle] == b""

    def is_no_forward(flight: InFlight) -> bool:
        assert not isinstance(flight.message, Forward)
        return True

    stage.run(500 * MS, is_no_forward)


def test_forwarding_backs_off_while_the_leader_ignores_a_request() -> None:
    stage, (_, r1, _) = stage_of("multipaxos", 3)
    r1.forwarding.keep(Request(CLIENT_BASE, OPEN_SESSION, 1, 0, 0, ()))
    times: list[int] = []

    def is_no_forward(flight: InFlight) -> bool:
        if isinstance(flight.message, Forward):
            times.append(stage.now_ns)
        return not isinstance(flight.message, Forward)

    stage.run(500 * MS, is_no_forward)
    assert times[1] - times[0] == 10 * MS, "the next sign of life"
    assert times[-1] - times[-2] >= 80 * MS


def test_a_leader_that_misses_a_few_requests_or_many_at_once_leads_on() -> None:
    stage, replicas = stage_of("multipaxos", 3)
    clients = open_sessions(stage, 20)

    def miss(clients: Sequence[Client]) -> None:
        """Only a follower hears these clients."""
        handles = [stage.call(client, b"x") for client in clients]
        for flight in stage.waiting(Request):
            replicas[1].on_message(flight.source, flight.message)
        stage.lose(Request)
        stage.run(100 * MS, lambda flight: not isinstance(flight.message, Request))
        assert [stage.results.get(handle) for handle in handles] == [b""] * len(clients)

    for number in range(3):
        miss([clients[number]])
    stage.call(clients[0], b"heard")
    stage.run(100 * MS)
    miss(clients[:12])
    assert {replica.view for replica in replicas} == {0}


def test_a_follower_counts_requests_dropped_from_its_full_queue() -> None:
    _, (_, r1, _) = stage_of("multipaxos", 3)
    for number in range(MAX_WATCHED + 3):
        r1.on_message(CLIENT_BASE, Request(CLIENT_BASE, OPEN_SESSION, number, 0, 0, ()))
    assert r1.metrics()["ignored_messages"]["request for the leader"] == 3
