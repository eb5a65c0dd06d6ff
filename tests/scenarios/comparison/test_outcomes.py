"""Replicas whose states differ though their logs are equal: no client believes one of them, and the one that f+1 contradict stops."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest
from acting import MS

from stretto import catalog
from stretto.core.config import Limits
from stretto.core.errors import StrettoError
from stretto.core.node import Client
from stretto.core.state_machine import FAILURE, Copy, Undo, comparable
from stretto.protocols.adaptive import ADAPTIVE
from stretto.replication.comparison.divergence import independent_votes
from stretto.replication.messages import SEVERAL, CheckpointChunk, Commit, CompareOutcomes, Heartbeat, Outcomes, Request, StateDigest
from stretto.replication.replica import Replica
from stretto.runtime.admin.health import completes_calls, is_whole, warned
from stretto.testing.stage import InFlight, Stage

PROTOCOLS = [name for name in catalog.protocol_names() if name != "unreplicated"]


class Counter:
    """Counts. `wrong` is added to what it answers: a state, or code, that no other replica has."""

    def __init__(self, wrong: int = 0) -> None:
        self.count = 0
        self.wrong = wrong

    def execute(self, operation: bytes, time_ns: int, entropy: int) -> tuple[bytes, Undo]:
        self.count += 1
        return b"%d" % (self.count + self.wrong), 1

    def undo(self, undo: Undo) -> None:
        self.count -= 1

    def snapshot(self) -> bytes:
        return b"%d" % self.count

    def restore(self, snapshot: bytes) -> None:
        self.count = int(snapshot)


def stage_of(name: str, n: int = 3, **limits: int) -> tuple[Stage, list[Replica], Client]:
    stage = Stage(catalog.protocol(name), n, Counter, limits=Limits(**limits))
    client = stage.client()
    stage.call(client, b"first")
    stage.run(50 * MS)
    return stage, cast(list[Replica], stage.replicas), client


def damage(replica: Replica, wrong: int = 100) -> None:
    """From now on, its results differ."""
    machine: Any = replica.state.machine
    machine._machine.wrong = wrong


def flip(replica: Replica) -> None:
    """Flip a bit that shows in snapshots, and in no result."""
    machine = cast(Any, replica.state.machine)._machine
    machine.snapshot = lambda: b"%d" % (machine.count + 1_000)


def call(stage: Stage, client: Client, duration_ns: int = 2_000 * MS, keep: Callable[[InFlight], bool] = lambda flight: True) -> Any:
    handle = stage.call(client, b"x")
    stage.run(duration_ns, keep)
    return stage.results.get(handle)


def stopped(stage: Stage) -> dict[int, str]:
    return {address: details["reason"] for address, event, details in stage.reports if event == "stopped"}


def test_a_replica_that_stops_blames_no_operation_whose_results_are_equal():
    _, (replica, *_), _ = stage_of("adaptive")
    replica.outcomes.replies = dict.fromkeys(range(3), SimpleNamespace(results=(b"1",)))
    assert "at the latest: the operation is not known." in replica.outcomes._reason(2, {0: 7, 1: 8, 2: 8}, 8)


@pytest.mark.sampled
@pytest.mark.parametrize("odd", [0, 1, 2])
@pytest.mark.parametrize("name", PROTOCOLS)
def test_a_diverged_replica_is_outvoted_and_stops(name: str, odd: int) -> None:
    stage, replicas, client = stage_of(name)
    damage(replicas[odd])
    results = [call(stage, client) for _ in range(3)]
    assert b"102" not in results, "the answer of one replica alone"
    assert results[-1] == b"%d" % (4 if b"2" in results else 3 if b"3" in results else 4)
    assert list(stopped(stage)) == [odd]
    reason = stopped(stage)[odd]
    assert f"the state of replica {odd} differs from that of replicas" in reason
    assert "at position 3 " in reason
    assert "the operation there gave another result here" in reason
    assert "missed an upgrade" in reason


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
def test_nobody_stops_without_a_majority(name: str) -> None:
    """Two of three are left, and they differ: either may be right. No client is answered by one of them, and both go on running."""
    stage, replicas, client = stage_of(name)
    stage.crash(2)
    damage(replicas[1])
    result = call(stage, client, 8_000 * MS)
    assert result is None or isinstance(result, StrettoError)
    assert stopped(stage) == {}
    assert {event for _, event, _ in stage.reports} >= {"outcomes differ"}


@pytest.mark.parametrize("name", ["speculative", "adaptive"])
@pytest.mark.parametrize("healthy", [0, 100])
def test_the_first_position_at_which_they_differ_is_found(name: str, healthy: int) -> None:
    """Nothing compares the two until much later: the follower was cut off from the leader."""
    stage, replicas, client = stage_of(name, sync_operations=100_000)
    for number in range(200):
        if number == healthy:
            damage(replicas[2])
        handle = stage.call(client, b"x")
        stage.deliver(Request)
        while handle not in stage.results and stage.in_flight:
            stage.deliver_one(stage.in_flight[0])
        if handle not in stage.results:
            break
    stage.run(2_000 * MS)
    assert f"at position {healthy + 3} " in stopped(stage)[2]


def test_the_copy_of_a_damaged_state_is_no_second_voter() -> None:
    """r1's state is damaged where no result has shown it yet; r2 has lost its own, and copies r1's. r0 must not stop."""
    stage, replicas, client = stage_of("adaptive", checkpoint_operations=5)
    while replicas[1].state.log.last < 10:
        call(stage, client, 50 * MS)
    checkpoint = replicas[1].state.checkpoint
    assert checkpoint is not None
    assert checkpoint.position == 10 == replicas[1].state.log.last
    machine = cast(Any, replicas[1].state.machine)._machine
    machine.count += 1_000
    cast(Any, checkpoint)._machine = Copy(machine.snapshot())
    stage.crash(2)
    stage.restart(2)
    stage.run(500 * MS, lambda flight: flight.source != 0 or not isinstance(flight.message, CheckpointChunk))
    r2 = cast(Replica, stage.replicas[2])
    assert r2.group.in_service
    assert r2.transfer.copied_from == 1
    call(stage, client, 5_000 * MS)
    assert 0 not in stopped(stage)


@pytest.mark.parametrize("several", [False, True])
def test_a_copy_has_no_second_vote_when_checkpoints_are_compared(several: bool) -> None:
    """r0's state has a flipped bit that no result shows. r2 has copied it, so their next checkpoints are equal. r1 is right."""
    stage, replicas, client = stage_of("adaptive", checkpoint_operations=5)
    while replicas[0].state.log.last < 10:
        call(stage, client, 50 * MS)
    flip(replicas[0])
    stage.crash(2)
    stage.restart(2)
    stage.run(500 * MS, lambda flight: flight.source != 1 or not isinstance(flight.message, CheckpointChunk))
    r2 = cast(Replica, stage.replicas[2])
    assert r2.transfer.copied_from == 0
    if several:  # r1 has sent the last chunk, and r0 the damaged one
        r2.transfer.set_origin(SEVERAL)
    flip(r2)
    while replicas[1].state.log.last < 15:
        call(stage, client, 100 * MS)
    stage.run(200 * MS)
    assert stopped(stage) == {}


def test_the_votes_of_copies_of_copies() -> None:
    values = dict.fromkeys(range(5), "x")
    alone = {member: member for member in range(5)}
    assert independent_votes(values, alone)["x"] == 5
    assert independent_votes(values, alone | {1: 0, 2: 1, 3: 2})["x"] == 2
    assert independent_votes(values, alone | {0: 1, 1: 0})["x"] == 4, "each has copied from the other, at different times"
    assert independent_votes(values | {0: "y"}, alone | {1: 0})["x"] == 4, "a copy that has come to differ from its source"
    assert independent_votes(values, alone | {1: 77})["x"] == 5
    assert independent_votes(values, alone | {1: SEVERAL, 2: 1})["x"] == 3, "who has copied from several says nothing, nor do its copies"


def test_a_copied_state_stays_a_copy_after_a_restart() -> None:
    stage = Stage(ADAPTIVE, 3, Counter, durable=True, limits=Limits(checkpoint_operations=5))
    client = stage.client()
    for _ in range(12):
        call(stage, client, 50 * MS)
    stage.crash(2)
    stage.ports[2].records = []
    stage.restart(2)
    stage.run(500 * MS)
    copied_from = cast(Replica, stage.replicas[2]).transfer.copied_from
    assert copied_from != 2
    for is_compacted in (False, True, True):
        if is_compacted:
            stage.ports[2].compact(cast(Replica, stage.replicas[2]).records())
        stage.crash(2)
        stage.restart(2)
        assert cast(Replica, stage.replicas[2]).transfer.copied_from == copied_from
    for _ in range(12):
        call(stage, client, 50 * MS)
    assert cast(Replica, stage.replicas[2]).transfer.copied_from == 2, "the third replica has taken equal checkpoints"


def test_a_leader_that_was_contradicted_and_goes_on_is_replaced_again() -> None:
    stage, replicas, _ = stage_of("adaptive")
    r1 = replicas[1]
    r1.outcomes.differing = {0: r1.group.incarnations[0]}
    r1.outcomes.begin_view()
    stage.fire(1, "outcomes")
    assert 1 in r1.detector.suspects
    del r1.detector.suspects[1]
    r1.outcomes.differing = {0: 7}
    stage.fire(1, "leader")
    r1.outcomes.on_timer()
    assert 1 not in r1.detector.suspects, "it has been started again since"


def test_a_state_that_no_result_shows_is_found_at_the_next_checkpoint() -> None:
    stage, replicas, client = stage_of("adaptive", checkpoint_operations=10)
    machine = cast(Any, replicas[2].state.machine)._machine
    machine.snapshot = lambda: b"flipped"
    for _ in range(12):
        call(stage, client, 50 * MS)
    assert list(stopped(stage)) == [2]
    assert "at position 10 differs from that of replicas 0 and 1, though all results were equal so far" in stopped(stage)[2]


def test_a_disk_of_a_state_that_differs_is_not_used_again() -> None:
    stage = Stage(ADAPTIVE, 3, Counter, durable=True)
    client = stage.client()
    stage.call(client, b"first")
    stage.run(50 * MS)
    damage(cast(Replica, stage.replicas[2]))
    call(stage, client)
    assert list(stopped(stage)) == [2]
    assert stage.ports[2].records == []
    stage.restart(2)
    stage.run(500 * MS)
    assert stage.replicas[2].metrics()["in_service"]
    assert call(stage, client) == b"3"


def test_nonsense_about_outcomes_is_ignored() -> None:
    stage, (r0, *_), _ = stage_of("adaptive")
    known, summary = r0.group.incarnations, r0.state.log.last_hash
    last = r0.state.log.last
    for positions in ((), (last + 1, last), (last, last), tuple(range(last - 17, last + 1))):
        r0.on_message(1, CompareOutcomes(known, positions, summary))
    assert r0.group.ignored["a comparison of no positions"] == 4
    r0.on_message(1, CompareOutcomes(known, (1 << 40, 1 << 41), summary))
    r0.on_message(1, Outcomes(known, (last,), summary, (), 1, ()))
    assert r0.outcomes.request is None
    for position in range(1, 40):
        r0.on_message(1, StateDigest(known, position << 40, b"", 0, 9))
    assert len(r0.outcomes.digests) == 4
    r0.check_invariants()
    assert stopped(stage) == {}
    r0.on_message(1, CompareOutcomes(known, tuple(range(last - 16, last + 1)), summary))
    assert r0.outcomes.request is not None


def test_one_comparison_goes_on_at_a_time_and_without_a_majority_they_become_rare() -> None:
    """Each of the three has another outcome."""
    stage, (r0, *_), _ = stage_of("adaptive")
    last, interval_ns = r0.state.log.last, stage.config.timeouts.ns("retransmit")

    def compare() -> bool:
        """Whether a comparison begins, which the others answer."""
        stage.lose()
        r0.outcomes.compare(last)
        has_begun = r0.outcomes.request is not None
        assert len(stage.waiting(CompareOutcomes)) == len(stage.waiting(Outcomes)) == 2 * has_begun
        r0.outcomes.compare(last)
        assert len(stage.waiting(CompareOutcomes)) == 2 * has_begun
        while (request := r0.outcomes.request) is not None:
            for peer in (1, 2):
                values = (peer,) * len(request.positions)
                r0.on_message(peer, Outcomes(r0.group.incarnations, request.positions, request.hash, values, peer, ()))
        return has_begun

    begun = []
    for _ in range(10):
        begun.append(compare())
        stage.now_ns += interval_ns
    assert begun == [True, True, False, True, False, False, False, True, False, False]
    assert [event for _, event, _ in stage.reports].count("outcomes differ") == 1


def test_a_comparison_ends_on_agreement_and_retries_only_silent_replicas() -> None:
    stage, (r0, *_), _ = stage_of("adaptive")
    r0.outcomes.compare(r0.state.log.last)
    stage.lose(to=2)
    stage.deliver(CompareOutcomes, to=1)
    stage.lose(to=2)
    stage.deliver(Outcomes, to=0)
    stage.lose()
    stage.fire(0, "outcomes")
    assert [flight.destination for flight in stage.waiting(CompareOutcomes)] == [2]
    stage.settle()
    assert r0.outcomes.request is None
    assert "outcomes differ" not in [event for _, event, _ in stage.reports]


def test_of_two_comparisons_the_one_of_fewer_positions_goes_on() -> None:
    _, (r0, *_), _ = stage_of("adaptive")
    known, last, summary = r0.group.incarnations, r0.state.log.last, r0.state.log.last_hash
    for positions in ((0, last), (last - 1, last), (last - 2, last - 1, last)):
        r0.on_message(1, CompareOutcomes(known, positions, summary))
    assert r0.outcomes.request is not None
    assert r0.outcomes.request.positions == (last - 1, last)
    r0.on_message(1, Outcomes(known, (last - 1, last), summary, (0, 0), 1, ()))
    r0.on_message(2, CompareOutcomes(known, (last - 1, last), summary))
    assert sorted(r0.outcomes.replies) == [0, 1], "the same question is no new one"


def test_a_majority_is_needed_against_a_checkpoint() -> None:
    """One replica may be wrong, and one may speak of another log."""
    stage, (r0, *_), client = stage_of("adaptive", checkpoint_operations=5)
    for _ in range(6):
        call(stage, client, 50 * MS)
    checkpoint = r0.state.checkpoint
    assert checkpoint is not None
    r0.outcomes.digests.clear()
    r0.outcomes.announce_checkpoint(checkpoint, 5)
    reported = msgspec.structs.replace(r0.outcomes.digests[checkpoint.position][0], digest=6, copied_from=1)
    for source, digest in ((1, reported), (2, msgspec.structs.replace(reported, hash=b"another", copied_from=2))):
        r0.on_message(source, digest)
        assert stopped(stage) == {}
    r0.on_message(2, msgspec.structs.replace(reported, copied_from=2))
    assert list(stopped(stage)) == [0]


def test_a_copied_state_stays_a_copy_after_a_membership_change() -> None:
    """They have other indices then, so it counts as a copy of several."""
    _, (r0, r1, _), _ = stage_of("adaptive")
    for copied_from, counts_as in ((0, 1), (2, SEVERAL)):
        r0.transfer.copied_from = copied_from
        r1.transfer.take_over(r0.transfer)
        assert r1.transfer.copied_from == counts_as


@pytest.mark.parametrize("before_last", [30, 5, 1])
def test_the_first_difference_is_found_in_a_long_log(before_last: int) -> None:
    """r2 has agreed with nobody for long, since the others' replies were lost."""
    stage, (_, _, r2), client = stage_of("multipaxos")
    for _ in range(40):
        call(stage, client, 20 * MS)
    state = r2.state
    first = state.log.last - before_last
    state.effects.results[first - 1 :] = [(b"wrong at first",), *[(b"wrong",)] * before_last]
    state.effects.outcomes, state.agreement = [(0, 0)], 0
    r2.outcomes.compare(state.log.last)
    stage.run(2_000 * MS)
    assert list(stopped(stage)) == [2]
    assert f"at position {first} " in stopped(stage)[2]
    assert "gave another result here" in stopped(stage)[2]
    assert "wrong at first" not in stopped(stage)[2]


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["start", "opening", "call"])
def test_a_replica_that_does_not_know_its_own_outcome_does_not_judge(name: str) -> None:
    """The others differ at a position of which it has dropped the entry, or which has no operation."""
    stage, (r0, *_), client = stage_of("adaptive", 5, checkpoint_operations=5)
    for _ in range(20):
        call(stage, client, 50 * MS)
    call(stage, stage.client(), 50 * MS)
    log, known = r0.state.log, r0.group.incarnations
    assert log.start > 0
    position = {"start": log.start, "opening": log.last - 1, "call": log.last}[name]
    summary = log.hash_at(position)
    assert bool(log.entry_at(log.last - 1).operations) is False
    r0.outcomes._begin(CompareOutcomes(known, (position,), summary))
    r0.outcomes.replies[0] = msgspec.structs.replace(r0.outcomes.replies[0], values=(None,))
    for peer, value in ((1, 7), (2, 7), (3, 7), (4, 8)):
        r0.on_message(peer, Outcomes(known, (position,), summary, (value,), peer, ()))
    assert r0.outcomes.undecided == position
    assert stopped(stage) == {}


def test_a_leader_that_a_majority_contradicts_is_suspected() -> None:
    """It stops if it hears the others. If it does not, they go on without it."""
    _, (_, r1, _), _ = stage_of("adaptive")
    known, last, summary = r1.group.incarnations, r1.state.log.last, r1.state.log.last_hash
    r1.on_message(2, CompareOutcomes(known, (last - 1, last), summary))
    before, own = r1.outcomes.replies[1].values
    for peer, value in ((2, own), (0, 7)):
        assert 1 not in r1.detector.suspects
        r1.on_message(peer, Outcomes(known, (last - 1, last), summary, (before, value), peer, ()))
    assert r1.outcomes.metrics()["differing"] == [0]
    assert 1 in r1.detector.suspects


def test_a_follower_compares_when_its_leader_knows_of_another_outcome() -> None:
    """Only then: mostly, a leader says that it does not know yet on which outcome a majority agrees."""
    stage, (_, r1, _), _ = stage_of("adaptive")
    last, seen = r1.state.log.last, []
    for outcome in (None, r1.state.outcome_at(last), 7):
        r1.state.agreement = 0
        r1.outcomes.learn(last, outcome)
        seen.append((r1.state.agreement, len(stage.waiting(CompareOutcomes))))
    assert seen == [(0, 0), (last, 0), (0, 2)]


def test_the_outcome_at_the_log_start_counts_as_agreed() -> None:
    """r2 leads, and its state has come as a checkpoint. A client may ask for the last result, and nothing follows."""
    stage, (r0, *_), client = stage_of("multipaxos", checkpoint_operations=5)
    while r0.state.log.last < 10:
        call(stage, client, 50 * MS)
    stage.crash(2)
    r2 = cast(Replica, stage.restart(2))
    stage.run(100 * MS, lambda flight: not isinstance(flight.message, Heartbeat | Commit))
    assert (r2.state.log.start, r2.state.log.last, r2.state.agreed) == (10, 10, 0)
    r2.view_change.start(r2.view + 2 - r2.group.leader, "scenario")
    stage.settle()
    assert r2.group.is_leader
    assert r2.state.agreed == 10
    assert r2.outcomes.agreed_outcome(10) == r0.state.outcome_at(10)


@pytest.mark.parametrize(
    ("copied_from", "equal", "other", "rests_on"),
    [(0, [0], [], 0), (0, [0], [1], 0), (0, [1], [0], 2), (SEVERAL, [1], [], SEVERAL), (SEVERAL, [0, 1], [], 2)],
)
def test_a_copy_regains_its_vote_when_independent_replicas_confirm_it(
    copied_from: int, equal: list[int], other: list[int], rests_on: int
) -> None:
    """The source of one that was copied from several is not known: it needs a majority. `equal`, `other`: whose checkpoints are so."""
    stage, (_, _, r2), client = stage_of("adaptive", checkpoint_operations=5)
    for _ in range(6):
        call(stage, client, 50 * MS)
    checkpoint = r2.state.checkpoint
    assert checkpoint is not None
    r2.outcomes.digests.clear()
    r2.transfer.set_origin(copied_from)
    r2.outcomes.announce_checkpoint(checkpoint, 5)
    own = r2.outcomes.digests[checkpoint.position][2]
    for source in (*equal, *other):
        r2.on_message(source, msgspec.structs.replace(own, digest=5 if source in equal else 6, copied_from=source))
    assert r2.transfer.copied_from == rests_on


def test_each_comparison_waits_for_all_replies() -> None:
    """However long the one before it has waited."""
    stage, (r0, *_), _ = stage_of("adaptive")
    waited = []
    for _ in range(2):
        r0.outcomes.compare(r0.state.log.last)
        waited.append(0)
        while r0.outcomes.request is not None:
            stage.lose()
            stage.fire(0, "outcomes")
            waited[-1] += 1
    assert waited == [5, 5]


def test_a_comparison_of_what_was_rolled_back_ends() -> None:
    stage, (r0, *_), _ = stage_of("adaptive")
    last = r0.state.log.last
    stage.lose()
    r0.outcomes._begin(CompareOutcomes(r0.group.incarnations, (1, last), r0.state.log.last_hash))
    r0.outcomes._ask(1, last + 1)
    assert r0.outcomes.request is None
    assert not stage.in_flight


def test_outcomes_can_be_compared_where_the_log_begins() -> None:
    stage = Stage(ADAPTIVE, 3, Counter)
    r0 = cast(Replica, stage.replicas[0])
    r0.on_message(1, CompareOutcomes(r0.group.incarnations, (0,), r0.state.log.last_hash))
    assert [cast(Outcomes, flight.message).values for flight in stage.waiting(Outcomes, source=0)] == [(0,), (0,)]


def test_a_copy_from_several_sources_regains_its_vote_when_a_majority_confirms_it() -> None:
    stage, (_, _, r2), client = stage_of("adaptive", checkpoint_operations=5)
    r2.transfer.set_origin(SEVERAL)
    for _ in range(12):
        call(stage, client, 50 * MS)
    assert r2.transfer.copied_from == 2


def test_the_texts_of_undeclared_failures_are_not_compared() -> None:
    texts = [FAILURE + msgspec.msgpack.encode(("OperationFailed", text)) for text in ("KeyError: 1", "KeyError: '1'")]
    assert comparable(texts[0]) == comparable(texts[1])
    declared = [FAILURE + msgspec.msgpack.encode(("NotANumber", text)) for text in ("one", "two")]
    assert comparable(declared[0]) != comparable(declared[1])
    assert comparable(FAILURE + b"\xff") == FAILURE + b"\xff"


@pytest.mark.parametrize("sources", [(0, SEVERAL, SEVERAL), (1, 2, 0)], ids=["grown from one", "restarted in turn"])
@pytest.mark.parametrize("digest", [5, 6])
def test_copies_get_their_votes_when_all_have_equal_checkpoints_and_else_say_who_differs(sources, digest):
    stage, replicas, client = stage_of("adaptive", checkpoint_operations=5)
    for _ in range(6):
        call(stage, client, 50 * MS)
    for replica, source, reported in zip(replicas, sources, (5, 5, digest), strict=True):
        replica.outcomes.digests.clear()
        replica.transfer.set_origin(source)
        replica.outcomes.announce_checkpoint(replica.state.checkpoint, reported)
    stage.deliver(StateDigest)
    assert tuple(replica.transfer.copied_from for replica in replicas) == ((0, 1, 2) if digest == 5 else sources)
    assert [replica.metrics()["unequal"] for replica in replicas] == ([[], [], []] if digest == 5 else [[2], [2], [0, 1]])


@pytest.mark.parametrize("name", PROTOCOLS)
def test_status_says_whether_calls_complete_after_all_results_differed(name: str) -> None:
    stage, replicas, client = stage_of(name)
    for index, replica in enumerate(replicas):
        damage(replica, index)
    assert not isinstance(call(stage, client, 300 * MS), bytes)
    for replica in replicas:
        damage(replica, 0)
    completed = call(stage, stage.client(), 300 * MS) == b"3"
    config = msgspec.structs.replace(replicas[0].config, protocol=name)
    members = [{"state": "running", "metrics": replica.metrics()} for replica in replicas]
    found = [warning for warning in warned(config, members) if warning.kind.name == "different_results"]
    assert len(found) == 1
    assert completes_calls(found) == completed
    assert not is_whole(found)
