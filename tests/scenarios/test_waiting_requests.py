"""A request that cannot complete waits, and the replica says for how long: that is how status knows that no call completes."""

import pytest
from acting import MS, open_sessions

from stretto.core.state_machine import NullMachine
from stretto.protocols.adaptive import ADAPTIVE
from stretto.protocols.multipaxos import MULTIPAXOS
from stretto.replication.messages import OPEN_SESSION, PrepareOk, Reply, Request
from stretto.testing.stage import Stage, StagePort


def older_than_any_wait(protocol):
    stage = Stage(protocol, 3, NullMachine)
    (client,) = open_sessions(stage, 1)
    stage.run(5_100 * MS)
    return stage, client


def awaited_s(stage):
    return stage.replicas[0].metrics()["awaited_s"]


@pytest.mark.parametrize(("room_bytes", "is_answered"), [(0, False), (4, False), (5, True)])
def test_a_request_waits_until_the_disks_have_free_space_for_it(room_bytes, is_answered, monkeypatch):
    stage, client = older_than_any_wait(ADAPTIVE)
    monkeypatch.setattr(StagePort, "room_bytes", room_bytes)
    call = stage.call(client, b"four")
    stage.run(500 * MS)
    assert (call in stage.results, awaited_s(stage) > 0) == (is_answered, not is_answered)
    monkeypatch.setattr(StagePort, "room_bytes", None)
    stage.run(1_000 * MS)
    assert stage.results[call] == b""


@pytest.mark.parametrize(("lost", "counts"), [(PrepareOk, True), (Reply, False)])
def test_a_repeated_request_counts_as_waiting_only_while_it_is_not_committed(lost, counts):
    stage, client = older_than_any_wait(MULTIPAXOS)
    stage.call(client, b"x")
    leader = stage.replicas[0]
    for _ in range(3):
        stage.run(10 * MS, lambda flight: not isinstance(flight.message, lost))
        request = leader.state.log.entry_at(leader.state.log.last)
        leader.on_message(request.client, request)
    assert (awaited_s(stage) > 0) == counts


def test_one_waiting_request_is_watched_until_its_client_goes_on_or_gives_up():
    stage, _ = older_than_any_wait(MULTIPAXOS)

    def ask(seconds_later, session, number):
        stage.now_ns += seconds_later * 1_000 * MS
        stage.replicas[0].note_wait(Request(1 << 20, session, number, 0, 0, ()))
        return awaited_s(stage)

    assert [ask(0, 7, 1), ask(1, 7, 1), ask(1, 8, 1), ask(1, 7, 1)] == [0, 1, 1, 3]
    assert [ask(1, 7, 2), ask(1, 7, 2)] == [0, 1]
    assert [ask(6, 8, 1), ask(2, 8, 1)] == [0, 2]


def test_a_request_that_was_kept_is_checked_again_when_it_is_taken():
    stage, _ = older_than_any_wait(ADAPTIVE)
    replica = stage.replicas[1]
    last = replica.state.log.last
    replica.gate.take(Request(0, OPEN_SESSION, 7, 0, 0, ()))  # no client has a member's address
    replica.view_change.start(1, "scenario")
    replica.gate.take(Request(1 << 21, OPEN_SESSION, 8, 0, 0, ()))
    assert (replica.state.log.last, [request.number for request in replica.pending]) == (last, [8])


def test_a_request_beyond_what_may_be_uncommitted_counts_as_waiting(monkeypatch):
    monkeypatch.setattr("stretto.replication.admission._UNCOMMITTED_BYTES", -1)
    stage = Stage(ADAPTIVE, 3, NullMachine)
    stage.run(5_100 * MS)
    stage.call(stage.client(), b"x")
    stage.run(500 * MS)
    assert (stage.replicas[0].state.log.last, awaited_s(stage) > 0) == (0, True)


def test_a_long_wait_is_no_standstill_while_other_requests_are_committed():
    stage, client = older_than_any_wait(MULTIPAXOS)
    for _ in range(3):
        stage.call(client, b"x")
        stage.run(10 * MS)
        stage.replicas[0].note_wait(Request(1 << 21, 7, 1, 0, 0, ()))
    assert awaited_s(stage) == 0
