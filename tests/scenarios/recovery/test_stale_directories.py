"""Stale data directories are refused, or the replica that lost committed entries stops. No commit is undone."""

from itertools import takewhile
from typing import cast

import pytest
from acting import MS, open_sessions, operations
from epochs import NextStage

from stretto.catalog import protocol
from stretto.core.config import Limits
from stretto.core.incarnations import RANDOM_BITS, new_incarnation
from stretto.core.membership import Membership
from stretto.core.node import Message
from stretto.core.protocol import Start
from stretto.core.state_machine import NullMachine
from stretto.replication.group import Status
from stretto.replication.messages import Bootstrap, Commit, GetWritten, Heartbeat, Prepare, Remember, StartView, Written, WrittenReply
from stretto.replication.records import Known
from stretto.replication.replica import Replica
from stretto.testing.stage import Stage, StagePort

LEADER_LOGS = ["adaptive", "multipaxos", "fastpaxos"]


class Copies:
    """A stage with disks whose directories can be exchanged for copies."""

    def __init__(self, name: str, n: int = 3, **limits: int) -> None:
        self.stage = Stage(protocol(name), n, NullMachine, durable=True, limits=Limits(**limits))
        self.client, *_ = open_sessions(self.stage, 1)
        self.stage.run(100 * MS)

    @property
    def replicas(self) -> list[Replica]:
        return cast(list[Replica], self.stage.replicas)

    def put(self, *names: bytes) -> None:
        for name in names:
            handle = self.stage.call(self.client, name)
            self.stage.run(100 * MS)
            assert handle in self.stage.results

    def copy(self, index: int) -> list[Message]:
        return list(self.stage.ports[index].records)

    def restore(self, index: int, copy: list[Message]) -> None:
        self.stage.ports[index].records = copy

    def stopped(self) -> list[int]:
        return [index for index in range(len(self.replicas)) if self.stage.ports[index].stopped is not None]


@pytest.mark.parametrize("name", LEADER_LOGS)
def test_a_leader_that_resumes_with_a_stale_copy_stops(name: str) -> None:
    """All were down, so nobody knows how much it had written. Its followers have what it has committed in this very view."""
    copies = Copies(name)
    copies.put(b"a")
    old = copies.copy(0)
    copies.put(b"b", b"c")
    for index in range(3):
        copies.stage.crash(index)
    copies.restore(0, old)
    for index in range(3):
        copies.stage.restart(index)
    copies.stage.run(500 * MS)
    assert copies.stopped() == [0]
    reason = copies.stage.ports[0].stopped
    assert reason is not None
    assert "restored from an old copy" in reason
    copies.put(b"d")
    assert operations(copies.replicas[1], 3)[:3] == [b"a", b"b", b"c"]


@pytest.mark.parametrize("name", ["adaptive", "speculative", "multipaxos", "fastpaxos"])
def test_a_majority_with_amnesia_stops_when_it_meets_an_intact_replica(name: str) -> None:
    copies = Copies(name)
    copies.put(b"a")
    old = [copies.copy(index) for index in (0, 1)]
    copies.put(b"b", b"c")
    committed = copies.replicas[2].state.committed
    for index in range(3):
        copies.stage.crash(index)
    for index in (0, 1):
        copies.restore(index, old[index])
        copies.stage.restart(index)
    for _ in range(200):
        copies.stage.run(10 * MS)
        if copies.replicas[0].group.last_normal_view > 0 and copies.replicas[1].group.last_normal_view > 0:
            break
        if copies.replicas[0].view == 0:
            copies.replicas[0].view_change.start(copies.replicas[0].view + 1, "leader suspected")
    copies.stage.restart(2)
    copies.stage.run(1_000 * MS)
    assert copies.stopped() == [0, 1]
    assert (copies.replicas[2].state.committed, copies.replicas[2].view) == (committed, 0)
    assert operations(copies.replicas[2], 3)[:3] == [b"a", b"b", b"c"]


@pytest.mark.sampled
@pytest.mark.parametrize("calls", range(9, 12))  # each distance from the last checkpoint
@pytest.mark.parametrize("name", ["adaptive", "speculative"])
def test_a_stale_majority_stops_although_the_intact_log_is_compacted(name: str, calls: int) -> None:
    copies = Copies(name, checkpoint_operations=3)
    old = [copies.copy(index) for index in (0, 1)]
    copies.put(*[b"x"] * calls)
    for index in range(3):
        copies.stage.crash(index)
    for index in (0, 1):
        copies.restore(index, old[index])
        copies.stage.restart(index)
    copies.replicas[0].view_change.start(1, "leader suspected")
    copies.stage.run(200 * MS)
    copies.stage.restart(2)
    assert copies.replicas[2].state.log.start > copies.replicas[1].state.log.last
    copies.stage.run(500 * MS)
    assert (copies.stopped(), copies.replicas[2].view) == ([0, 1], 0)


@pytest.mark.parametrize("later_view", [False, True])
def test_replicas_with_amnesia_do_not_overwrite_committed_entries(later_view: bool) -> None:
    """The replicas with amnesia have committed other entries at the positions that they lost."""
    copies = Copies("multipaxos")
    copies.put(b"a")
    old = [copies.copy(index) for index in (0, 1)]
    copies.put(b"b", b"c")
    for index in range(3):
        copies.stage.crash(index)
    for index in (0, 1):
        copies.restore(index, old[index])
        copies.stage.restart(index)
    copies.replicas[0].view_change.start(copies.replicas[0].view + 1, "leader suspected")
    copies.client = copies.stage.client()
    copies.put(b"begin", b"x", b"y", b"z", b"xx", b"yy")
    if later_view:  # its StartView shows only what they have committed since
        copies.replicas[1].view_change.start(copies.replicas[1].view + 1, "leader suspected")
        copies.stage.run(100 * MS)
        assert copies.replicas[0].view_change.start_view.commit_base > 6
    copies.stage.restart(2)
    copies.stage.run(1_000 * MS)
    assert copies.stopped() == [0, 1]
    assert operations(copies.replicas[2], 3)[:3] == [b"a", b"b", b"c"]


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["adaptive", "speculative", "multipaxos", "fastpaxos", "nopaxos"])
def test_lag_is_not_mistaken_for_amnesia(name: str) -> None:
    copies = Copies(name)
    stage = copies.stage
    for round_ in range(6):
        behind = round_ % 3
        old = [flight for flight in stage.in_flight if isinstance(flight.message, StartView | Heartbeat)]
        stage.crash(behind)
        stage.run(300 * MS)
        copies.put(b"%d" % round_)
        stage.restart(behind)
        for flight in old:
            stage.in_flight.append(flight)
        stage.run(300 * MS)
        copies.put(b"%d again" % round_)
    assert copies.stopped() == []
    assert not stage.waiting(Remember)
    assert not [event for _, event, _ in stage.reports if event == "others lack what is committed"]


def test_a_late_heartbeat_stops_nobody() -> None:
    copies = Copies("multipaxos")
    stage = copies.stage
    copies.put(b"a")
    stage.fire(0, "heartbeat")
    late = stage.waiting(Heartbeat, to=1)[0]
    stage.settle()
    copies.put(b"b", b"c")
    stage.run(100 * MS)
    copies.replicas[1].on_message(0, late.message)
    assert stage.waiting(Remember, source=1)
    stage.run(100 * MS)
    assert copies.stopped() == []


def test_a_replica_that_may_lack_a_commit_is_not_stopped() -> None:
    """What was committed in a later view, or in this one, may not have reached a follower yet. The leader of this view has it."""
    copies = Copies("multipaxos")
    _, r1, _ = copies.replicas
    last = r1.state.log.last
    for view in (0, 7):
        r1.on_message(2, Remember(r1.group.incarnations, view, last + 1, bytes(16)))
    r1.on_message(2, Remember(r1.group.incarnations, 0, last, r1.state.log.last_hash))
    assert copies.stopped() == []
    leader = copies.replicas[0]
    leader.on_message(2, Remember(leader.group.incarnations, 7, leader.state.log.last + 1, bytes(16)))
    assert copies.stopped() == []
    leader.on_message(2, Remember(leader.group.incarnations, 0, leader.state.log.last + 1, bytes(16)))
    assert copies.stopped() == [0]


def test_a_leader_may_lack_what_a_superquorum_has_without_it() -> None:
    """In Speculative Paxos, it repairs its log later."""
    copies = Copies("speculative")
    leader = copies.replicas[0]
    leader.on_message(2, Remember(leader.group.incarnations, 0, leader.state.log.last + 1, bytes(16)))
    assert copies.stopped() == []


def test_the_hash_at_the_log_start_is_compared_too() -> None:
    copies = Copies("multipaxos", checkpoint_operations=3)
    copies.put(*[b"x"] * 8)
    copies.replicas[1].view_change.start(copies.replicas[1].view + 1, "leader suspected")
    copies.stage.run(100 * MS)
    r1, r2 = copies.replicas[1:]
    assert r1.state.log.start > 1
    r1.on_message(0, Remember(r1.group.incarnations, 0, r1.state.log.start - 1, bytes(16)))
    assert copies.stopped() == []
    r2.on_message(0, Remember(r1.group.incarnations, 0, r2.state.log.start, bytes(16)))
    assert copies.stopped() == [2]


def test_others_are_reminded_from_time_to_time_of_what_is_still_known() -> None:
    copies = Copies("multipaxos", checkpoint_operations=3)
    copies.put(*[b"x"] * 8)
    stage, r1 = copies.stage, copies.replicas[1]
    for _ in range(2):
        r1.amnesia_check.tell()
        assert len(stage.waiting(Remember)) == 2
    stage.lose()
    for known, reminded in ((r1.state.log.start - 1, 0), (r1.state.log.start, 2)):
        stage.now_ns += 10 * MS
        r1.state.committed_in_view = known
        r1.amnesia_check.tell()
        assert len(stage.waiting(Remember)) == reminded


def test_fetched_entries_are_no_evidence_of_amnesia() -> None:
    """It may have been committed in a later view than the one that lacks it. That view is not entered, and nobody has forgotten it."""
    copies = Copies("multipaxos")
    stage, r2 = copies.stage, copies.replicas[2]
    stage.crash(2)
    copies.put(b"a", b"b")
    copies.replicas[1].view_change.start(copies.replicas[1].view + 1, "leader suspected")
    stage.run(100 * MS)
    r2 = cast(Replica, stage.restart(2))
    in_view = r2.state.committed_in_view
    stage.run(40 * MS, lambda flight: flight.destination != 2 or not isinstance(flight.message, Prepare | Commit))
    assert r2.state.committed > in_view == r2.state.committed_in_view
    lacking = StartView(
        r2.group.incarnations, 5, in_view, r2.state.log.hash_at(in_view), (), r2.view_change.start_view.admitted_incarnations
    )
    stage.lose()
    r2.on_message(0, lacking)
    assert (r2.view, r2.group.ignored["a view without what is committed here"]) == (1, 1)
    assert not stage.waiting(Remember)
    r2.view_change.installing = lacking  # the committed entries came while it waited for others
    r2.view_change.on_entries_fetched(0)
    assert r2.group.ignored["a view without what is committed here"] == 2


# The number of a directory


def resuming(copies: Copies, index: int, found: int) -> None:
    """Start a replica with its records and this number of its directory."""
    stage = copies.stage
    stage.crash(index)
    records = list(stage.ports[index].records)
    stage.replicas[index] = stage._begin(index, Start(records=records, written=found))


def with_numbers(monkeypatch: pytest.MonkeyPatch, numbers: dict[int, int]) -> None:
    monkeypatch.setattr(StagePort, "written", property(lambda port: numbers.get(port.address)))


def test_a_stale_directory_is_refused_before_it_takes_part(monkeypatch: pytest.MonkeyPatch) -> None:
    numbers = {0: 50, 1: 60, 2: 70}
    with_numbers(monkeypatch, numbers)
    copies = Copies("adaptive")
    copies.put(b"a")
    resuming(copies, 1, 59)
    assert {type(flight.message) for flight in copies.stage.waiting(source=1)} == {GetWritten}
    copies.stage.settle()
    assert copies.stopped() == [1]
    reason = copies.stage.ports[1].stopped
    assert reason is not None
    assert "not the newest data of this replica" in reason


def test_write_counters_are_reported_periodically(monkeypatch: pytest.MonkeyPatch) -> None:
    numbers = {0: 50, 1: 60, 2: 70}
    with_numbers(monkeypatch, numbers)
    copies = Copies("adaptive")
    numbers[1] = 90
    copies.stage.run(2_000 * MS)
    resuming(copies, 1, 80)
    copies.stage.settle()
    assert copies.stopped() == [1]


def test_the_newest_directory_resumes(monkeypatch: pytest.MonkeyPatch) -> None:
    numbers = {0: 50, 1: 60, 2: 70}
    with_numbers(monkeypatch, numbers)
    copies = Copies("adaptive")
    copies.put(b"a")
    resuming(copies, 1, 60)
    copies.stage.settle()
    assert copies.replicas[1].group.in_service
    for index in range(3):
        copies.stage.crash(index)
    for index in range(3):  # nobody remembers a number, and all wait for each other
        records = list(copies.stage.ports[index].records)
        copies.stage.replicas[index] = copies.stage._begin(index, Start(records=records, written=0))
    copies.stage.run(500 * MS)
    assert all(replica.group.in_service for replica in copies.replicas)
    copies.put(b"b")


def of_a_clone(name, monkeypatch):
    """All directories were copied to other machines, and both clusters went on. Returns the original, and the clone's data of r2."""
    with_numbers(monkeypatch, {0: 50, 1: 60, 2: 70})
    original, clone = Copies(name), Copies(name)  # the same seeds give them the same cluster ID
    original.put(b"ours")
    clone.put(b"theirs", b"more")
    original.stage.run(1_100 * MS)
    original.stage.crash(2)
    for replica in original.replicas[:2]:
        replica.view_change.start(1, "scenario")
    original.stage.run(100 * MS)
    return original, clone.copy(2)


@pytest.mark.parametrize("name", ["adaptive", "speculative", "multipaxos"])
def test_the_directory_of_a_clone_is_refused_though_more_was_written_into_it(name, monkeypatch):
    """If it resumed, it would tell the two others that they have forgotten what it has committed."""
    copies, theirs = of_a_clone(name, monkeypatch)
    copies.stage.replicas[2] = copies.stage._begin(2, Start(records=theirs, written=1_000))
    copies.stage.run(500 * MS)
    assert copies.stopped() == [2]
    assert "this data has another history" in copies.stage.ports[2].stopped
    copies.put(b"on")


def answer(copies, source, incarnation, *rest):
    """What r1, which resumes, is told by another replica."""
    (request,) = {flight.message for flight in copies.stage.waiting(GetWritten, source=1)}
    copies.replicas[1].on_message(source, WrittenReply(request.nonce, incarnation, *rest))


def test_a_directory_of_another_cluster_is_refused_by_a_majority_and_admitted_by_none_of_it(monkeypatch):
    with_numbers(monkeypatch, {0: 50, 1: 60, 2: 70})
    copies = Copies("adaptive")
    resuming(copies, 1, 60)
    other_first = copies.replicas[1].group.incarnation ^ 1
    answer(copies, 0, other_first, 0)
    assert (copies.stopped(), copies.replicas[1].group.status) == ([], Status.RESUMING)
    answer(copies, 2, other_first ^ 2, 0)
    assert copies.stopped() == [], "two other lives are no majority"
    answer(copies, 2, other_first, 0)
    assert "replicas [0, 2] go on without this data" in copies.stage.ports[1].stopped


@pytest.mark.parametrize(("before_start", "stopped"), [(0, [1]), (1, [])])
def test_histories_are_compared_as_far_back_as_the_log_reaches(before_start, stopped, monkeypatch):
    with_numbers(monkeypatch, {0: 50, 1: 60, 2: 70})
    copies = Copies("adaptive", checkpoint_operations=2)
    copies.put(*[b"a"] * 12)
    resuming(copies, 1, 60)
    replica = copies.replicas[1]
    assert replica.state.log.start > 1
    answer(copies, 0, replica.group.incarnation, 60, replica.state.log.start - before_start, bytes(16))
    assert (copies.stopped(), replica.resumption.answered) == (stopped, set() if stopped else {0})


def test_a_position_in_the_log_is_compared_by_its_hash(monkeypatch):
    with_numbers(monkeypatch, {0: 50, 1: 60, 2: 70})
    copies = Copies("adaptive")
    copies.put(b"a")
    resuming(copies, 1, 60)
    replica = copies.replicas[1]
    answer(copies, 0, replica.group.incarnation, 60, replica.state.log.last, replica.state.log.last_hash)
    assert replica.resumption.answered == {0}


def test_a_directory_of_before_a_loss_of_state_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """The replica has recovered with a new directory meanwhile, and now has the old one again."""
    with_numbers(monkeypatch, {0: 50, 1: 60, 2: 70})
    copies = Copies("adaptive")
    old = copies.copy(1)
    stage = copies.stage
    stage.crash(1)
    copies.restore(1, [])
    stage.restart(1)
    stage.run(500 * MS)
    assert copies.replicas[1].group.in_service
    copies.restore(1, old)
    resuming(copies, 1, 1_000)
    stage.settle()
    assert copies.stopped() == [1]
    assert "a later start of this replica with new state" in str(stage.ports[1].stopped)


def test_replies_to_other_requests_and_numbers_of_other_starts_do_not_count(monkeypatch: pytest.MonkeyPatch) -> None:
    with_numbers(monkeypatch, {0: 50, 1: 60, 2: 70})
    copies = Copies("adaptive")
    resuming(copies, 1, 60)
    copies.replicas[1].on_message(0, WrittenReply(12345, 0, 99))
    assert copies.stopped() == []
    assert not copies.replicas[1].group.in_service
    copies.stage.settle()
    copies.replicas[0].on_message(1, Written(copies.replicas[1].group.incarnations, 40))  # a late one
    resuming(copies, 1, 59)
    copies.stage.settle()
    assert copies.stopped() == [1]


def test_a_reply_to_a_previous_process_lets_no_directory_resume(monkeypatch: pytest.MonkeyPatch) -> None:
    """It may have been exchanged for an older one since."""
    with_numbers(monkeypatch, {0: 50, 1: 60, 2: 70})
    copies = Copies("adaptive")
    stage, late = copies.stage, list[Message]()
    for _ in range(2):
        resuming(copies, 1, 60)
        for message in late:
            copies.replicas[1].on_message(0, message)
        assert not copies.replicas[1].resumption.answered
        stage.deliver(GetWritten, to=0)
        late = [flight.message for flight in stage.waiting(WrittenReply, to=1)]
        assert len(late) == 1
        stage.lose()


def test_a_new_directory_may_have_a_lower_number(monkeypatch: pytest.MonkeyPatch) -> None:
    with_numbers(monkeypatch, {0: 50, 1: 60, 2: 70})
    copies = Copies("adaptive")
    stage = copies.stage
    stage.crash(1)
    copies.restore(1, [])
    stage.restart(1)
    stage.run(500 * MS, lambda flight: not isinstance(flight.message, Written))
    assert copies.replicas[1].group.in_service
    resuming(copies, 1, 5)
    stage.settle(lambda flight: not isinstance(flight.message, Written))
    assert copies.stopped() == []
    assert copies.replicas[1].group.in_service


@pytest.mark.parametrize("name", ["unreplicated", "adaptive"])
def test_a_single_replica_has_nobody_to_ask(name) -> None:
    copies = Copies(name, n=1)
    resuming(copies, 0, 50)
    assert copies.replicas[0].group.in_service
    copies.put(b"x")


def test_one_that_resumes_asks_again_until_it_has_enough_replies(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a hundred times it says that it waits. A reply from another cluster, or from none, does not count."""
    with_numbers(monkeypatch, {0: 50, 1: 60, 2: 70})
    copies = Copies("adaptive")
    stage = copies.stage
    resuming(copies, 1, 60)
    stage.run(1_005 * MS, lambda flight: flight.destination != 0 and flight.destination != 2)
    assert [event for address, event, _ in stage.reports if address == 1].count("waits to resume") == 1
    r1 = copies.replicas[1]
    stage.fire(1, "resumption")
    (request,) = (cast(GetWritten, flight.message) for flight in stage.waiting(GetWritten, source=1, to=0))
    stage.lose()
    for incarnation in (new_incarnation(2, b"another life", 0), 0, r1.group.incarnation):
        assert not r1.resumption.answered
        r1.on_message(0, WrittenReply(request.nonce, incarnation, 0))
    stage.run(20 * MS)
    assert r1.group.in_service
    assert "resumption" not in stage.ports[1].timers
    assert copies.stopped() == []


@pytest.mark.parametrize("heard", [60, 61])
def test_a_replica_that_still_asks_when_the_members_change_asks_in_the_next_epoch(heard: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """It may have been a member of that before, with newer data, and have promised things there."""
    with_numbers(monkeypatch, {0: 50, 1: 60, 2: 70})
    copies = Copies("adaptive")
    copies.put(b"a")
    resuming(copies, 1, 60)
    copies.stage.lose()
    leader, r1 = copies.replicas[:2]
    group, state = leader.group, leader.state
    assert (r1.standing, r1.remembered) == (None, group.incarnations[1])
    assert leader.standing is not None
    known = (1, copies.stage.config.cluster_digest(), group.cluster_id, copies.stage.config.places, group.incarnations)
    stage = NextStage(copies.stage, Membership(*known, 0, state.committed, state.log.last_hash))
    copies.stage.crash(1)
    start = Start(membership=stage.membership, incarnation=r1.remembered, former=r1, written=60)
    after = stage.enter(1, start)
    assert {type(flight.message) for flight in stage.in_flight} == {GetWritten}
    assert after.group.status is Status.RESUMING
    after.on_message(2, WrittenReply(after.resumption._nonce, group.incarnations[1], 0))
    after.on_message(0, WrittenReply(after.resumption._nonce, group.incarnations[1], heard))
    assert (after.group.in_service, stage.ports[1].stopped is None) == (heard == 60, heard == 60)


def test_data_of_a_later_epoch_is_not_given_up_as_that_of_another_cluster(monkeypatch):
    """Only the conversion of the first format, which has no epochs, gives a member data that the others can do without."""
    with_numbers(monkeypatch, {0: 50, 1: 60, 2: 70})
    copies = Copies("adaptive")
    group, state = copies.replicas[1].group, copies.replicas[1].state
    known = (1, copies.stage.config.cluster_digest(), group.cluster_id, copies.stage.config.places, group.incarnations)
    stage = NextStage(copies.stage, Membership(*known, 0, state.committed, state.log.last_hash))
    after = stage.enter(1, Start(membership=stage.membership, incarnation=group.incarnation, former=copies.replicas[1], written=60))
    for source in (0, 2):
        after.on_message(source, WrittenReply(after.resumption._nonce, group.incarnation ^ 1, 0))
    assert stage.ports[1].stopped is None
    assert after.group.status is Status.RESUMING, "in service, it would give its checkpoint to members that catch up"


def test_empty_replicas_admit_a_directory_only_when_others_have_had_time_to_object(monkeypatch):
    with_numbers(monkeypatch, {0: 50, 1: 60, 2: 70})
    copies = Copies("adaptive")
    copies.stage.crash(0)
    copies.stage.crash(2)
    copies.restore(2, [])
    resuming(copies, 1, 60)
    copies.stage.restart(2)
    copies.stage.run(400 * MS)
    assert not copies.replicas[1].resumption.answered
    copies.stage.run(200 * MS)
    assert copies.replicas[1].resumption.answered == {2}


def test_a_copy_from_the_middle_of_the_bootstrap_is_refused(monkeypatch):
    """It has entered no view, but has the incarnation under which the replica has voted since."""
    with_numbers(monkeypatch, {0: 50, 1: 60, 2: 70})
    copies = Copies("adaptive")
    early = list(takewhile(lambda record: isinstance(record, Known | Bootstrap), copies.stage.ports[1].records))
    assert Bootstrap in map(type, early)
    copies.put(b"a")
    copies.stage.crash(1)
    copies.stage.replicas[1] = copies.stage._begin(1, Start(records=early, written=2))
    copies.stage.run(500 * MS)
    assert copies.stopped() == [1]


@pytest.mark.parametrize("has_lost_state", [False, True])
def test_a_resuming_replica_takes_no_incarnation_into_the_next_epoch_whose_state_it_has_lost(has_lost_state, monkeypatch):
    """With a new disk, it learnt of this epoch as an observer, under another incarnation. Then it restarted before it had recovered."""
    with_numbers(monkeypatch, {0: 50, 1: 60, 2: 70})
    copies = Copies("adaptive")
    group, state = copies.replicas[1].group, copies.replicas[1].state
    known = (1, copies.stage.config.cluster_digest(), group.cluster_id, copies.stage.config.places, group.incarnations)
    stage = NextStage(copies.stage, Membership(*known, 0, state.committed, state.log.last_hash))
    start = Start(membership=stage.membership, incarnation=group.incarnation + has_lost_state, records=state.records(), written=60)
    after = stage.enter(1, start)
    assert after.group.status is Status.RESUMING
    assert after.remembered == (0 if has_lost_state else group.incarnation)


def test_metrics_name_the_next_members_only_when_the_end_of_the_epoch_is_on_the_disk(monkeypatch):
    numbers = {0: 50, 1: 60, 2: 70}
    with_numbers(monkeypatch, numbers)
    copies = Copies("adaptive")
    leader, config = copies.replicas[0], copies.stage.config
    leader.state.membership = Membership(
        1, config.cluster_digest(), leader.group.cluster_id, config.places, leader.group.incarnations, 0, 1, b""
    )
    assert leader.metrics()["membership"] is None
    leader.reconfiguration.tell()
    assert leader.metrics()["membership"] is None
    assert leader.metrics()["is_ending"]
    numbers[0] += 1
    leader.reconfiguration.tell()
    assert leader.metrics()["membership"] is not None
    assert not leader.metrics()["is_ending"]


@pytest.mark.parametrize("is_old", [False, True])
def test_another_start_with_the_same_number_neither_makes_data_old_nor_hides_that_it_is(is_old):
    """A start that ended before it had recovered can have the number of the one that serves. Only replica 0 has heard of it."""
    copies = Copies("adaptive")
    stage = copies.stage
    stage.crash(2)
    copies.restore(2, [])
    stage.restart(2)
    stage.run(500 * MS)
    r0, _, r2 = copies.replicas
    tied = (*r2.group.incarnations[:2], r2.group.incarnation | 2**RANDOM_BITS - 1)
    stage.crash(2)
    r0.on_message(2, Written(tied, 100, 0, b""))
    again = stage._begin_again(2, Start(records=copies.copy(2), written=100 - is_old))
    stage.deliver(GetWritten, to=0)
    stage.deliver(WrittenReply)
    assert (copies.stopped(), again.resumption.answered) == (([2], set()) if is_old else ([], {0}))
