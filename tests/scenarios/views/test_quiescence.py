"""Quiescence: an idle cluster is nearly silent, keeps its leader, and still detects failures."""

import pytest
from acting import MS, open_sessions

from stretto.catalog import protocol
from stretto.core.node import Ended
from stretto.core.state_machine import NullMachine
from stretto.protocols.nopaxos.messages import OpenSession, SequencerAlive
from stretto.replication.messages import Heard, Heartbeat, Quiesce, Request, Suspect, Wake
from stretto.testing.stage import InFlight, Stage, StagePort

PROTOCOLS = ["adaptive", "speculative", "fastpaxos", "multipaxos", "nopaxos"]
SECOND = 1_000 * MS


def quiescence(name, n=3, keep=lambda flight: True):
    stage = Stage(protocol(name), n, NullMachine)
    (client,) = open_sessions(stage, 1)
    stage.run(SECOND, keep)
    return stage, client


def quiescent(stage):
    return [replica.group.quiescent for index, replica in enumerate(stage.replicas) if index in stage.nodes]


def views(stage):
    return {replica.view for index, replica in enumerate(stage.replicas) if index in stage.nodes}


def sent_during(stage, duration_ns):
    sent = []
    stage.run(duration_ns, lambda flight: not sent.append(flight))
    return sent


@pytest.mark.parametrize("name", PROTOCOLS)
def test_an_idle_cluster_quiesces_after_a_second_until_the_next_call(name):
    stage, client = quiescence(name)
    assert quiescent(stage) == [True] * 3
    stage.run(100 * MS)
    assert len(sent_during(stage, 10 * SECOND)) < 250  # awake, a leader and its followers exchange 400 a second
    call = stage.call(client, b"x")
    stage.settle()
    assert call in stage.results
    assert quiescent(stage) == [False] * 3
    stage.run(3 * SECOND)
    assert (quiescent(stage), views(stage)) == ([True] * 3, {0})


def test_queries_keep_a_cluster_awake():
    stage, client = quiescence("adaptive")
    for _ in range(20):
        stage.call(client, b"", reads=True)
        stage.run(100 * MS)
        assert not any(quiescent(stage))


@pytest.mark.parametrize("name", PROTOCOLS)
def test_a_leader_that_is_lost_during_quiescence_is_replaced_within_a_second(name):
    stage, _ = quiescence(name)
    stage.crash(0)
    stage.run(SECOND)
    assert {replica.leader for replica in stage.replicas[1:]} == {1}
    stage.run(SECOND)
    assert quiescent(stage) == [True] * 2, "they rest without the dead one"


@pytest.mark.parametrize("name", PROTOCOLS[:4])
def test_a_call_finds_a_lost_leader_by_the_usual_timeout(name):
    stage, client = quiescence(name)
    stage.crash(0)
    call = stage.call(client, b"x")
    stage.run(170 * MS)
    assert call in stage.results


def test_an_exit_notification_ends_quiescence():
    stage, _ = quiescence("adaptive")
    stage.crash(2)
    stage.deliver_one(InFlight(2, 0, Ended()), again=True)
    stage.settle()
    assert quiescent(stage) == [False] * 2


def test_a_leader_learns_of_a_follower_that_is_lost_during_quiescence():
    stage, _ = quiescence("adaptive")
    stage.crash(2)
    stage.run(1_200 * MS)
    assert stage.replicas[0].metrics()["unresponsive"] == [2]


def test_a_sequencer_that_is_lost_during_quiescence_is_replaced():
    stage, _ = quiescence("nopaxos")
    stage.crash(3)
    stage.run(1_200 * MS)
    assert {replica.session.sequencer for replica in stage.replicas} == {1}


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
@pytest.mark.parametrize("lost", [0, 1], ids=["offers", "answers"])
def test_lost_offers_and_replies_change_no_view(name, lost):
    stage, _ = quiescence(name)
    stage.run(3 * SECOND, lambda flight: not (isinstance(flight.message, Quiesce) and min(flight.source, 1) == lost))
    assert views(stage) == {0}


@pytest.mark.parametrize("name", PROTOCOLS)
def test_followers_whose_wake_is_lost_repeat_it_and_change_no_view(name):
    stage, _ = quiescence(name)
    for follower in stage.replicas[1:]:
        follower.quiescence.wake()
    assert stage.lose(Wake) == 2
    stage.run(200 * MS)
    assert views(stage) == {0}


def test_a_sequencer_is_woken_again_if_the_first_attempt_is_lost():
    stage, _ = quiescence("nopaxos")
    stage.replicas[0].quiescence.wake()
    assert stage.lose(OpenSession) == 1
    stage.run(200 * MS)
    assert views(stage) == {0}


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
def test_a_member_that_cannot_quiesce_keeps_the_leader_awake(name):
    def keep(flight):
        assert not (flight.destination == 2 and isinstance(flight.message, Wake))
        return not (flight.destination == 2 and isinstance(flight.message, Quiesce))

    stage, client = quiescence(name, keep=keep)
    stage.run(2 * SECOND, keep)
    assert quiescent(stage) == [False, True, False]
    call = stage.call(client, b"x")
    stage.run(100 * MS, keep)
    assert (call in stage.results, views(stage)) == (True, {0})


@pytest.mark.parametrize("name", PROTOCOLS)
def test_a_replica_that_restarts_during_quiescence_comes_back(name):
    stage, _ = quiescence(name)
    stage.crash(2)
    stage.restart(2)
    stage.run(100 * MS)
    assert [(replica.leader, replica.metrics()["status"]) for replica in stage.replicas] == [(0, "normal")] * 3


def about_to_offer(name="multipaxos"):
    """A stage whose leader has set the timer of its first offer, and a client."""
    stage = Stage(protocol(name), 3, NullMachine)
    (client,) = open_sessions(stage, 1)
    stage.run(800 * MS)
    for _ in range(200):
        stage.run(MS)
        if "rest" in stage.ports[0].timers:
            assert not any(quiescent(stage))
            return stage, client
    raise AssertionError("the leader makes no offer")


def fill_disks(monkeypatch):
    monkeypatch.setattr(StagePort, "room_bytes", 0)


def hand(stage, source, destination, kind, *fields):
    group = stage.replicas[source].group
    stage.deliver_one(InFlight(source, destination, kind(group.incarnations, group.view, *fields)), again=True)


@pytest.mark.parametrize("reason", [None, "call", "suspicion", "full disk"])
def test_a_leader_makes_no_offer_if_there_is_a_reason_to_be_awake(reason, monkeypatch):
    stage, client = about_to_offer()
    if reason == "call":
        stage.call(client, b"x")
        stage.settle()
    elif reason == "suspicion":
        hand(stage, 1, 0, Suspect)
    elif reason == "full disk":
        fill_disks(monkeypatch)
    stage.fire(0, "rest")
    assert len(stage.waiting(Quiesce)) == (0 if reason else 2)


@pytest.mark.parametrize("reason", [None, "shorter log", "uncommitted entry", "pending request", "leaving leader", "full disk"])
def test_a_follower_declines_an_offer_if_there_is_a_reason_to_be_awake(reason, monkeypatch):
    stage, client = about_to_offer("adaptive")
    follower = stage.replicas[1]
    if reason in ("uncommitted entry", "pending request"):
        follower.leader_log.slow_path = reason == "pending request"
        stage.call(client, b"x")
        stage.deliver(Request, to=1)
    elif reason == "leaving leader":
        stage.deliver_one(InFlight(0, 1, Ended(is_leaving=True)), again=True)
    elif reason == "full disk":
        fill_disks(monkeypatch)
    hand(stage, 0, 1, Quiesce, follower.state.log.last + (reason == "shorter log"))
    assert (follower.group.quiescent, len(stage.waiting(Quiesce, Wake))) == ((False, 0) if reason else (True, 1))


def test_an_offer_about_another_log_ends_quiescence():
    stage, _ = quiescence("adaptive")
    hand(stage, 0, 1, Quiesce, stage.replicas[1].state.log.last + 1)
    stage.settle()
    assert quiescent(stage) == [False] * 3


def test_a_previous_leader_that_waits_for_an_offer_in_vain_makes_none_itself():
    stage, _ = quiescence("multipaxos")
    stage.replicas[0].view_change.start_led_by(1, "scenario")
    stage.run(SECOND)
    assert quiescent(stage) == [True] * 3
    stage.fire(0, "rest")
    assert {type(flight.message) for flight in stage.waiting(Quiesce, Wake)} == {Wake}


def test_an_isolated_leader_does_not_quiesce_alone():
    stage, _ = about_to_offer()
    stage.now_ns += SECOND
    stage.fire(0, "rest")
    assert len(stage.waiting(Quiesce)) == 2
    assert not any(quiescent(stage))


def test_a_watch_waits_however_often_it_is_due_during_quiescence():
    stage, _ = quiescence("multipaxos")
    for _ in range(3):
        stage.ports[0].set_timer("heartbeat", MS)
        assert not [flight for flight in sent_during(stage, 20 * MS) if isinstance(flight.message, Heartbeat)]


def test_the_host_learns_when_quiescence_begins_and_ends(monkeypatch):
    reported = {}
    monkeypatch.setattr(StagePort, "rest", lambda port, is_resting: reported.update({port.address: is_resting}))
    stage, client = quiescence("adaptive")
    assert reported == dict.fromkeys(range(3), True)
    stage.call(client, b"x")
    stage.settle()
    assert reported == dict.fromkeys(range(3), False)


def test_the_sequencer_quiesces_with_the_leader_and_hears_nothing_from_followers():
    stage, client = quiescence("nopaxos")
    sent = [flight.message for flight in sent_during(stage, 2 * SECOND)]
    assert not [message for message in sent if isinstance(message, Wake)]
    assert sum(isinstance(message, SequencerAlive) for message in sent) == 4 * 3, "one for each offer and replica"
    stage.call(client, b"x")
    stage.settle()
    assert stage.nodes[3].ignored == {}


@pytest.mark.parametrize("view", [0, 3], ids=["of this view", "of an earlier view"])
def test_a_sequencer_whose_session_is_unused_quiesces_too(view):
    stage, _ = quiescence("nopaxos")
    leader = stage.replicas[0]
    stage.nodes[4].on_message(0, OpenSession(0, leader.group.cluster_id))
    if view:
        leader.view_change.start(view, "scenario")
    stage.run(2 * SECOND)
    assert (views(stage), leader.session.sequencer) == ({view}, 0)
    assert sum(flight.source == 4 for flight in sent_during(stage, 2 * SECOND)) == 4 * 3, "one for each offer and replica"


def test_during_quiescence_chores_go_with_every_fourth_offer(monkeypatch):
    monkeypatch.setattr(StagePort, "multicasts", 0)
    stage, _ = quiescence("multipaxos")
    times = {Quiesce: [], Heard: []}

    def note(flight):
        if (flight.source, flight.destination) == (0, 1) and type(flight.message) in times:
            times[type(flight.message)].append(stage.now_ns)
        return True

    stage.run(6 * SECOND, note)
    assert times[Heard] in [times[Quiesce][first::4] for first in range(4)]


def test_quiescence_gives_no_follower_credit_beyond_its_end():
    stage, _ = quiescence("multipaxos")
    stage.run(SECOND)
    stage.replicas[0].quiescence.wake()
    assert not stage.replicas[0].detector.heard_since(1, stage.now_ns + 1)


def test_an_offer_that_nobody_answers_is_repeated_twice_a_second():
    stage, _ = about_to_offer()
    offers = []
    stage.run(700 * MS, lambda flight: not isinstance(flight.message, Quiesce) or offers.append(flight.destination))
    assert offers == [1, 2, 1, 2]


def test_a_leader_that_misses_a_reply_wakes_the_followers_and_makes_no_offer():
    stage, _ = quiescence("multipaxos")
    stage.fire(0, "rest")
    stage.lose(Quiesce, to=2)
    stage.settle()
    stage.fire(0, "rest")
    assert [(flight.destination, type(flight.message)) for flight in stage.waiting(Quiesce, Wake)] == [(1, Wake), (2, Wake)]


def test_only_a_leader_can_quiesce_a_sequencer():
    stage, _ = about_to_offer("nopaxos")
    hand(stage, 1, 3, Quiesce, 0)
    hand(stage, 0, 3, Wake)
    assert stage.nodes[3].ignored == {"not for a sequencer": 2}


def test_a_follower_tells_its_leader_four_times_to_wake():
    stage, _ = quiescence("multipaxos")
    stage.replicas[1].quiescence.wake()
    assert sum(isinstance(flight.message, Wake) and flight.source == 1 for flight in sent_during(stage, 200 * MS)) == 4


def test_a_follower_that_takes_an_offer_stops_waking_its_leader():
    stage, _ = quiescence("multipaxos")
    stage.replicas[1].quiescence.wake()
    stage.lose(Wake)
    hand(stage, 0, 1, Quiesce, stage.replicas[1].state.log.last)
    assert stage.waiting(Wake) == []


def test_an_offer_is_a_heartbeat():
    stage, _ = about_to_offer()
    hand(stage, 2, 1, Suspect)
    hand(stage, 0, 1, Quiesce, stage.replicas[1].state.log.last)
    assert stage.replicas[1].detector.suspects == {}


def test_a_follower_stays_quiescent_while_its_leader_is_awake_for_another():
    stage, _ = about_to_offer()
    stage.replicas[1].quiescence.wake()  # its own quiet time ends during quiescence
    wakes = []

    def keep(flight):
        if isinstance(flight.message, Wake):
            wakes.append(flight)
        return not (flight.destination == 2 and isinstance(flight.message, Quiesce))

    stage.run(SECOND, keep)
    assert (quiescent(stage), wakes) == ([False, True, False], [])


def test_a_majority_quiesces_without_a_dead_follower():
    stage, _ = about_to_offer()
    stage.crash(2)
    stage.run(600 * MS)
    assert quiescent(stage) == [True] * 2


def test_a_leader_that_wakes_does_not_take_quiescence_for_silence_of_its_followers():
    stage, _ = quiescence("multipaxos")
    stage.run(300 * MS)
    stage.replicas[0].quiescence.wake()
    assert stage.replicas[0].detector.hears_majority()


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
@pytest.mark.parametrize("away", [0, 2], ids=["leader", "follower"])
def test_only_a_replica_that_is_cut_off_says_so(name, away):
    stage, _ = quiescence(name)
    stage.run(5 * SECOND)
    assert max(replica.metrics()["cut_off_s"] for replica in stage.replicas) < 1
    stage.run(6 * SECOND, lambda flight: away not in (flight.source, flight.destination))
    silences_s = [replica.metrics()["cut_off_s"] for replica in stage.replicas]
    assert silences_s.pop(away) > 4
    assert max(silences_s) < 1
    stage.run(2 * SECOND)
    assert max(replica.metrics()["cut_off_s"] for replica in stage.replicas) < 1
