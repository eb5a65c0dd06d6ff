"""Checkpoints: memory stays bounded, and a replica that lacks compacted entries gets a checkpoint instead."""

from typing import Any, cast

import msgspec
import pytest
from acting import MS, open_sessions

from stretto.apps.kv import KeyValueStore
from stretto.catalog import protocol
from stretto.core.config import Limits
from stretto.core.node import Address, Client
from stretto.protocols.multipaxos import MULTIPAXOS
from stretto.protocols.nopaxos.messages import GapCommit, GapRequest
from stretto.protocols.speculative import SPECULATIVE
from stretto.protocols.speculative.replica import SpeculativeReplica
from stretto.replication.messages import (
    SEVERAL,
    CheckpointChunk,
    Commit,
    Configuration,
    Entries,
    EntriesCompacted,
    Fetch,
    FetchCheckpoint,
    GetLog,
    Prepare,
    Request,
    StateDigest,
)
from stretto.replication.recovery import state_transfer as transfer
from stretto.replication.replica import Replica
from stretto.replication.rsm.checkpoint_policy import LOG_BYTES, Checkpoints
from stretto.replication.rsm.state import ReplicatedState
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing.stage import InFlight, Stage

KV = ServiceCodec(KeyValueStore)
INTERVAL = 10


def machine() -> ServiceMachine:
    return ServiceMachine(KeyValueStore)


def stage_of(n: int, **limits: int) -> tuple[Stage, list[SpeculativeReplica], Client]:
    limits = {"checkpoint_operations": INTERVAL, "max_transfer_bytes": 40} | limits
    stage = Stage(SPECULATIVE, n, machine, limits=Limits(**limits))
    (client,) = open_sessions(stage, 1)
    return stage, cast(list[SpeculativeReplica], stage.replicas), client


def put(stage: Stage, client: Client, count: int, keep: Any = lambda flight: True) -> None:
    for _ in range(count):
        handle = stage.call(client, KV.encode("put", (b"key-%d" % (len(stage.results) % 7), b"x" * 20)))
        for _ in range(20):
            stage.run(20 * MS, keep)
            if handle in stage.results:
                break
        assert isinstance(stage.results[handle], bytes)


@pytest.mark.thorough
def test_checkpoints_compact_the_log() -> None:
    stage, replicas, client = stage_of(3)
    put(stage, client, 8 * INTERVAL)
    for replica in replicas:
        checkpoint = replica.state.checkpoint
        assert checkpoint is not None
        assert replica.state.log.last - replica.state.log.start < 3 * INTERVAL
        assert list(replica.state.pieces()) == list(replicas[0].state.pieces()), "equal logs make equal checkpoints"
        assert replica.state.replayed_on(machine()) == replica.state.snapshot()


def test_the_checkpoint_of_a_large_state_is_read_less_often() -> None:
    stage, (r0, *_), client = stage_of(3)
    handle = stage.call(client, KV.encode("put", (b"large", b"x" * 20_000)))
    stage.run(20 * MS)
    assert isinstance(stage.results[handle], bytes)
    put(stage, client, 3 * INTERVAL)
    assert r0.state.checkpoint is not None
    assert r0.state.checkpoint.position == 3 * INTERVAL
    assert set(r0.outcomes.digests) == {INTERVAL}


def test_a_replica_that_was_down_for_long_gets_a_checkpoint_while_the_others_go_on() -> None:
    stage, (r0, _, r2), client = stage_of(3)
    stage.crash(2)
    stage.run(200 * MS)
    put(stage, client, 6 * INTERVAL)
    r2 = cast(SpeculativeReplica, stage.restart(2))
    put(stage, client, INTERVAL)
    assert r2.group.in_service
    assert r2.transfer.checkpoints_installed >= 1
    assert r2.state.snapshot() == r0.state.snapshot()
    assert r2.state.log.hash_at(r2.state.log.last) == r0.state.log.hash_at(r0.state.log.last)


def test_a_value_larger_than_a_chunk_is_transferred_in_several() -> None:
    stage, (r0, *_), client = stage_of(3)
    stage.crash(2)
    stage.run(200 * MS)
    handle = stage.call(client, KV.encode("put", (b"large", bytes(1_000))))
    stage.run(200 * MS)
    assert isinstance(stage.results[handle], bytes)
    put(stage, client, 2 * INTERVAL)
    r2 = cast(SpeculativeReplica, stage.restart(2))
    sizes: list[int] = []

    def note(flight: InFlight) -> bool:
        if isinstance(flight.message, CheckpointChunk):
            sizes.append(len(flight.message.data))
        return True

    stage.run(500 * MS, note)
    assert r2.state.snapshot() == r0.state.snapshot()
    assert len(sizes) > 1_000 // 40
    assert max(sizes) <= 40


def test_a_follower_that_missed_much_in_its_view_repairs_by_checkpoint() -> None:
    """Of five replicas, the superquorum does not need this follower, so there is no reconciliation."""
    stage, (r0, *_, r4), client = stage_of(5)
    put(stage, client, 5 * INTERVAL, lambda flight: flight.destination != 4)
    assert r4.state.log.last < INTERVAL
    stage.settle()
    put(stage, client, 2)
    assert r4.transfer.checkpoints_installed == 1
    assert r4.state.log.hash_at(r4.state.log.last) == r0.state.log.hash_at(r0.state.log.last)
    assert r0.view == r4.view == 0


def test_requests_displaced_by_a_checkpoint_are_appended_again() -> None:
    """Only this follower has heard a request. It misses all others for long."""
    stage, (*_, r4), client = stage_of(5)
    (other,) = open_sessions(stage, 1)
    stage.call(other, KV.encode("put", (b"own", b"1")))
    (own,) = stage.waiting(Request, to=4)
    stage.deliver(Request, to=4)
    stage.lose()
    stage.crash(own.source)
    put(stage, client, 5 * INTERVAL, lambda flight: flight.destination != 4)
    assert r4.state.log.entry_at(r4.state.log.last) == own.message
    for _ in range(500):
        if r4.transfer.checkpoints_installed and r4.group.accepting:
            break
        stage.run(MS)
    assert r4.transfer.checkpoints_installed == 1
    assert r4.state.log.entry_at(r4.state.log.last) == own.message


def lagging() -> tuple[Stage, SpeculativeReplica]:
    """A replica that recovers and needs a checkpoint of many chunks. None has arrived yet."""
    stage, _, client = stage_of(3)
    stage.crash(2)
    stage.run(200 * MS)
    put(stage, client, 4 * INTERVAL)
    replica = cast(SpeculativeReplica, stage.restart(2))
    stage.settle(lambda flight: not isinstance(flight.message, CheckpointChunk))
    assert replica.transfer.current is not None
    return stage, replica


def test_a_download_goes_on_at_another_replica() -> None:
    stage, r2 = lagging()
    places: list[bytes] = []
    silent: list[Address] = []

    def from_each_in_turn(flight: InFlight) -> bool:
        """Each of the two others stops answering after a few chunks, until the other one has."""
        if isinstance(flight.message, CheckpointChunk):
            if flight.source in silent[-1:]:
                return False
            places.append(flight.message.cursor)
            if len(places) in (2, 5):
                silent.append(flight.source)
        return True

    stage.run(500 * MS, from_each_in_turn)
    assert r2.group.in_service
    assert len(places) == len(set(places)) > 5, "no chunk came twice"
    assert silent == [0, 1] or silent == [1, 0]
    assert r2.transfer.copied_from == SEVERAL, "any of them may have given it a damaged part"


@pytest.mark.thorough
def test_a_download_begins_again_if_nobody_has_the_rest() -> None:
    """The one who began to give it is silent, and the other has only a newer checkpoint by now."""
    stage, r2 = lagging()
    chunks = iter(range(3))
    stage.run(50 * MS, lambda flight: not isinstance(flight.message, CheckpointChunk) or next(chunks, None) is not None)
    transfer = r2.transfer.current
    assert transfer is not None
    assert transfer.download is not None
    sender, previous = transfer.download.source, transfer.download.position
    put(stage, stage.client(), 2 * INTERVAL, lambda flight: not isinstance(flight.message, CheckpointChunk))
    for replica in cast(list[Replica], stage.replicas[:2]):
        replica.state.checkpoints.release(2)
        assert replica.state.checkpoint is not None
        assert replica.state.checkpoint.position > previous
    stage.run(2_000 * MS, lambda flight: not isinstance(flight.message, CheckpointChunk) or flight.source != sender)
    assert r2.transfer.checkpoints_installed == 1


def test_the_send_window_grows_with_the_acknowledged_bytes() -> None:
    """It leaves its operations time between two chunks, and sends again only what is asked for again."""
    stage, (r0, *_), client = stage_of(3)
    put(stage, client, 2 * INTERVAL)
    stage.run(1_500 * MS)
    sent: list[CheckpointChunk] = []

    def ask(place: bytes, room: int) -> list[CheckpointChunk]:
        """The chunks that come after this request."""
        sent.clear()
        checkpoint = r0.state.checkpoint
        assert checkpoint is not None
        r0.on_message(2, FetchCheckpoint(checkpoint.position, checkpoint.hash, place, room))
        stage.run(5 * MS, note)
        return [*sent]

    def note(flight: InFlight) -> bool:
        if isinstance(flight.message, CheckpointChunk):
            sent.append(flight.message)
        return not isinstance(flight.message, CheckpointChunk)

    (first,) = ask(b"", 40)
    assert first.following
    (again,) = ask(b"", 40)
    assert again == first
    several = ask(first.following, 200)
    assert len(several) > 1
    assert [chunk.cursor for chunk in several] == [first.following, *(chunk.following for chunk in several[:-1])]
    assert several[-1].following
    more = ask(several[0].following or b"", 200)
    assert more[0].cursor == several[-1].following, "the others are still on their way"
    stage.run(1_500 * MS, note)
    late = ask(more[0].cursor, 200)
    assert late[0].cursor == more[0].cursor, "it was sent so long ago that it is lost"


@pytest.fixture
def preparing(monkeypatch):
    """A stage whose checkpoints never finish their preparation, and the position of each step of it. A step takes 1 ms."""
    stage, (r0, *_), client = stage_of(3)
    put(stage, client, 2 * INTERVAL)
    steps = []

    def prepare(checkpoints, who, checkpoint, *_):
        checkpoints.readers[who] = checkpoint
        stage.now_ns += MS
        steps.append(checkpoint.position)

    stage.call(client, KV.encode("put", (b"key", b"x")))
    stage.run(50 * MS)
    monkeypatch.setattr(Checkpoints, "read", prepare)
    r0.on_message(2, Fetch(1, r0.state.committed))
    return stage, steps


@pytest.mark.parametrize(("busy_ms", "reads_ms"), [(0, 1), (20, 20), (900, 100)])
def test_a_sender_reads_for_as_long_as_other_work_has_taken(preparing, busy_ms, reads_ms):
    stage, steps = preparing
    steps.clear()
    stage.now_ns += busy_ms * MS
    stage.fire(0, "give")
    assert len(steps) == reads_ms


def test_a_repeated_request_does_not_prepare_a_newer_checkpoint(preparing):
    stage, steps = preparing
    r0 = stage.replicas[0]
    r0.state.request_checkpoint(r0.state.committed)
    r0.on_message(2, Fetch(1, r0.state.committed))
    assert steps[0] == steps[1] < r0.state.checkpoint.position


def test_a_replica_commits_what_it_has_missed_as_it_executes_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """Until an operation is committed, all that undoes it is kept."""
    stage, _, client = stage_of(3, checkpoint_operations=1_000, max_transfer_bytes=100_000)
    stage.crash(2)
    stage.run(200 * MS)
    put(stage, client, 60)
    uncommitted = watched(monkeypatch)
    replica = cast(SpeculativeReplica, stage.restart(2))
    stage.settle()
    assert replica.group.in_service
    assert replica.state.committed >= 60
    assert max(uncommitted) <= 20


def test_a_follower_commits_missed_entries_from_the_leader_as_it_executes_them(monkeypatch: pytest.MonkeyPatch) -> None:
    stage = Stage(MULTIPAXOS, 3, machine)
    (client,) = open_sessions(stage, 1)
    for number in range(60):
        stage.call(client, KV.encode("put", (b"key", b"%d" % number)))
        stage.settle(lambda flight: flight.destination != 2)
    uncommitted = watched(monkeypatch)
    stage.fire(0, "heartbeat")
    stage.settle()
    stage.fire(2, "gap")
    stage.settle()
    assert stage.replicas[2].state.committed == stage.replicas[0].state.committed > 60
    assert max(uncommitted) <= 20


def watched(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """How many entries a replica had executed and not committed, after each one, if what undoes 20 takes all the memory that it may."""
    monkeypatch.setattr(ServiceMachine, "weight", lambda machine, undo: LOG_BYTES // 20)
    uncommitted: list[int] = []
    append = ReplicatedState.append

    def noting(state: ReplicatedState, request: Request, *effect: Any) -> Any:
        results = append(state, request, *effect)
        uncommitted.append(state.log.last - state.committed)
        return results

    monkeypatch.setattr(ReplicatedState, "append", noting)
    return uncommitted


@pytest.mark.thorough
def test_no_replica_keeps_entries_without_bound_for_one_that_is_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    """The log has to go on from the checkpoint that the other one is fetching, until that is too much."""
    stage, (r0, *_), client = stage_of(3)
    put(stage, client, 2 * INTERVAL)

    def go_on() -> int:
        """How far the log begins after the checkpoint of which another replica asks for the first chunk."""
        checkpoint = r0.state.checkpoint
        assert checkpoint is not None
        r0.on_message(2, FetchCheckpoint(0, b"", b"", 40))
        put(stage, client, 5 * INTERVAL)
        return r0.state.log.start - checkpoint.position

    assert go_on() <= 0
    monkeypatch.setattr(transfer, "_KEPT_BYTES", 3 * INTERVAL * transfer._KEPT_ENTRY_BYTES)
    assert go_on() > 0


def test_over_a_slow_link_few_chunks_are_sent_twice() -> None:
    """Each chunk takes several retransmission intervals. To ask again meanwhile fills the link with copies."""
    stage, r2 = lagging()
    link: list[InFlight] = []
    sent: list[bytes] = []

    def others_than_chunks(flight: InFlight) -> bool:
        if isinstance(flight.message, CheckpointChunk):
            link.append(flight)
            sent.append(flight.message.cursor)
        return not isinstance(flight.message, CheckpointChunk)

    while not r2.transfer.checkpoints_installed and len(sent) < 1_000:
        stage.run(70 * MS, others_than_chunks)
        if link:
            flight = link.pop(0)
            r2.on_message(flight.source, flight.message)
    assert r2.transfer.checkpoints_installed == 1
    assert len(set(sent)) > 4
    assert len(sent) <= len(set(sent)) + 6  # those by which it learned how slow the link is


@pytest.mark.sampled
@pytest.mark.parametrize("change", ["data", "checksum", "hash"])
def test_a_checkpoint_with_a_wrong_chunk_is_not_installed(change: str) -> None:
    stage, r2 = lagging()
    transfer = r2.transfer.current
    assert transfer is not None
    spoiled = 0

    def spoil(flight: InFlight) -> bool:
        nonlocal spoiled
        chunk = flight.message
        if isinstance(chunk, CheckpointChunk) and not chunk.cursor and not spoiled:
            spoiled += 1
            wrong: dict[str, Any] = {"data": b"?" * len(chunk.data), "checksum": chunk.checksum + 1, "hash": b"?" * 16}
            r2.on_message(flight.source, msgspec.structs.replace(chunk, **{change: wrong[change]}))
            return False
        return True

    stage.run(500 * MS, spoil)
    assert spoiled
    assert r2.group.in_service
    assert r2.state.snapshot() == stage.replicas[0].state.snapshot()


def test_a_checkpoint_that_is_gone_is_answered_with_the_newest() -> None:
    stage, (r0, *_), client = stage_of(3)
    put(stage, client, 3 * INTERVAL)
    previous = r0.state.checkpoint
    assert previous is not None
    put(stage, client, 2 * INTERVAL)
    newest = r0.state.checkpoint
    assert newest is not None
    r0.on_message(1, FetchCheckpoint(previous.position, previous.hash, b"x", 40))
    (chunk,) = (flight.message for flight in stage.waiting(CheckpointChunk))
    assert isinstance(chunk, CheckpointChunk)
    assert (chunk.position, chunk.hash, chunk.cursor) == (newest.position, newest.hash, b"")


def test_senseless_requests_for_checkpoints_are_ignored() -> None:
    stage, (r0, *_), client = stage_of(3)
    r0.on_message(1, FetchCheckpoint(3, b"", b"", 0))
    put(stage, client, 3 * INTERVAL)
    r0.on_message(1, Fetch(r0.state.committed + 1, r0.state.committed + 5))
    r0.on_message(1, Fetch(5, 4))
    r0.on_message(1, CheckpointChunk(1, b"", 0, b"", None, 0, b"x", r0.group.cluster_id))
    assert r0.state.checkpoint is not None
    for place in (b"x", b"\xc1", msgspec.msgpack.encode((-1, b"")), msgspec.msgpack.encode((256, b"x"))):
        r0.on_message(1, FetchCheckpoint(r0.state.checkpoint.position, r0.state.checkpoint.hash, place, 40))
    assert r0.group.ignored["asks for a place that is in no checkpoint"] == 4
    assert "give" not in stage.ports[0].timers, "it is not looked for again"
    assert not stage.waiting(CheckpointChunk)
    assert r0.group.ignored["asks for a checkpoint that is not here"] == 1
    assert r0.group.ignored["asks for entries that are not committed here"] == 2
    assert r0.group.ignored["a checkpoint that was not asked for"] == 1


@pytest.mark.parametrize("max_transfer_bytes", [40, 100_000])
def test_a_checkpoint_that_our_log_agrees_with_is_not_installed(max_transfer_bytes: int) -> None:
    """It would drop, until they are fetched again, entries after it with which the view started or that have completed."""
    stage, (r0, *_, r4), client = stage_of(5, max_transfer_bytes=max_transfer_bytes)
    first = r4.state.committed

    def without_commits(flight: InFlight) -> bool:
        return flight.destination != 4 or isinstance(flight.message, Request)

    put(stage, client, 24 - r4.state.log.last, without_commits)
    put(stage, client, 5, lambda flight: flight.destination != 4)
    assert (r4.state.committed, r4.state.log.last, r0.state.committed) == (first, 24, 29)
    assert r0.state.checkpoint is not None
    assert first < r0.state.log.start < r0.state.checkpoint.position == 20
    stage.run(100 * MS, lambda flight: not isinstance(flight.message, Entries))
    assert (r4.state.committed, r4.state.log.last) == (20, 24)
    assert r4.transfer.checkpoints_installed == 0
    put(stage, client, 1)
    stage.run(200 * MS)
    assert r4.state.log.hash_at(r4.state.log.last) == r0.state.log.hash_at(r0.state.log.last)


def test_speculative_entries_are_not_sent_in_a_transfer() -> None:
    stage, (r0, *_), client = stage_of(3)
    put(stage, client, 2)
    stage.call(client, KV.encode("put", (b"key", b"x")))
    stage.deliver(Request, to=0)
    stage.lose()
    assert r0.state.log.last == r0.state.committed + 1
    r0.on_message(1, Fetch(r0.state.log.last, r0.state.log.last))
    assert not stage.waiting(Entries)
    r0.on_message(1, Fetch(r0.state.committed, r0.state.log.last))
    (chunk,) = stage.waiting(Entries)
    assert isinstance(chunk.message, Entries)
    assert len(chunk.message.entries) == 1


@pytest.mark.parametrize("is_crash", [False, True])
def test_a_part_of_a_checkpoint_does_not_stay(is_crash: bool) -> None:
    """As long as another state is on its way, a replica reads none of its own checkpoints, and its disk grows."""
    stage = Stage(SPECULATIVE, 3, machine, durable=True, limits=Limits(checkpoint_operations=INTERVAL, max_transfer_bytes=40))
    (client,) = open_sessions(stage, 1)
    stage.crash(2)
    stage.run(200 * MS)
    put(stage, client, 4 * INTERVAL)
    r2 = cast(SpeculativeReplica, stage.restart(2))
    chunks = iter(range(3))
    stage.run(200 * MS, lambda flight: not isinstance(flight.message, CheckpointChunk) or next(chunks, None) is not None)
    assert r2.state.arrival is not None
    if is_crash:
        stage.crash(2)
        r2 = cast(SpeculativeReplica, stage.restart(2))
    else:
        r2.transfer.end()
    assert r2.state.arrival is None


def test_a_checkpoint_is_sent_when_it_has_heard_of_all_that_has_changed_since(monkeypatch: pytest.MonkeyPatch) -> None:
    """It hears of a few operations at a time; nobody asks again meanwhile. r1 has been given some, and asks for no more."""
    stage, r2 = lagging()
    r0 = cast(SpeculativeReplica, stage.replicas[0])
    r0.on_message(1, FetchCheckpoint(0, b"", b"", 40))
    stage.lose()
    monkeypatch.setattr("stretto.replication.rsm.checkpoint_policy.AT_ONCE", 1)
    for reader in (1, 2):
        r0.state.checkpoints.release(reader)
    r0.on_message(2, FetchCheckpoint(0, b"", b"", 40))
    assert r0.transfer.given[2].is_due
    for _ in range(2 * INTERVAL):
        if "give" in stage.ports[0].timers:
            stage.fire(0, "give")
    assert stage.waiting(CheckpointChunk, source=0, to=2)
    assert r2.transfer.current is not None


def test_entries_are_kept_while_a_checkpoint_receiver_needs_them() -> None:
    stage, (r0, *_), client = stage_of(3)
    put(stage, client, 2 * INTERVAL)
    checkpoint, committed = r0.state.checkpoint, r0.state.committed
    assert checkpoint is not None
    kept = []
    for request in (Fetch(committed, committed), FetchCheckpoint(0, b"", b"", 40), Fetch(committed, committed)):
        r0.on_message(2, request)
        kept.append(r0.state.checkpoints.kept_after.get(2))
    assert kept == [None, checkpoint.position, committed - 1]


def test_nothing_is_kept_for_a_replica_that_does_not_ask_any_more() -> None:
    stage, (r0, *_), client = stage_of(3)
    put(stage, client, 2 * INTERVAL)
    r0.on_message(2, FetchCheckpoint(0, b"", b"", 40))
    put(stage, client, 2 * INTERVAL)
    assert 2 in r0.state.checkpoints.kept_after
    stage.now_ns += 60_000 * MS
    put(stage, client, 2 * INTERVAL)
    assert (r0.state.checkpoints.kept_after, r0.transfer.given, r0.transfer._asked_at_ns) == ({}, {}, {})


@pytest.mark.parametrize(("name", "question", "compacted", "entries"), [
    ("multipaxos", GetLog, EntriesCompacted, Prepare),
    ("nopaxos", lambda known, view, first: GapRequest(known, view, first, first), Commit, GapCommit),
])  # fmt: skip
def test_a_leader_does_not_send_entries_that_it_has_dropped(name: str, question: Any, compacted: type, entries: type) -> None:
    """The last one of them is at the log's start."""
    stage = Stage(protocol(name), 3, machine, limits=Limits(checkpoint_operations=INTERVAL))
    (client,) = open_sessions(stage, 1)
    put(stage, client, 4 * INTERVAL)
    leader = cast(Replica, stage.replicas[0])
    start = leader.state.log.start
    assert start > 0
    for first, reply in ((start, compacted), (start + 1, entries)):
        stage.lose()
        leader.on_message(2, question(leader.group.incarnations, 0, first))
        assert [type(flight.message) for flight in stage.in_flight] == [reply]


@pytest.mark.parametrize("is_configured", [False, True])
def test_a_checkpoint_is_read_to_its_end_before_the_next_one(is_configured: bool) -> None:
    """More of them are committed meanwhile; or a configuration, which changes the state that is being read. What is on disk stays whole."""
    stage = Stage(MULTIPAXOS, 3, machine, durable=True, limits=Limits(checkpoint_operations=INTERVAL, max_transfer_bytes=40))
    (client,) = open_sessions(stage, 1)
    leader = cast(Replica, stage.replicas[0])

    def reading() -> int:
        """The position of the checkpoint that it reads."""
        return 0 if leader.reader.checkpoint is None else leader.reader.checkpoint.position

    for number in range(3 * INTERVAL):
        stage.call(client, KV.encode("put", (b"key-%d" % (number % 7), b"%d" % number * 20)))
        stage.settle()
    assert 0 < reading() < leader.state.committed - INTERVAL
    if is_configured:
        leader.view_change.configure(Configuration(1, 7))
    put(stage, client, 3 * INTERVAL)
    stage.run(500 * MS)
    assert not reading()
    assert len(stage.ports[0].records) < 4 * INTERVAL
    known = leader.state.snapshot(), leader.state.log.last_hash
    stage.crash(0)
    state = cast(Replica, stage.restart(0)).state
    assert (state.snapshot(), state.log.last_hash) == known


@pytest.mark.parametrize("follower_gives", [True, False])
def test_a_follower_gives_the_state_unless_it_cannot(follower_gives: bool) -> None:
    """The leader has the most to do."""
    stage, _, client = stage_of(3)
    stage.crash(2)
    stage.run(200 * MS)
    put(stage, client, 4 * INTERVAL)
    replica = cast(SpeculativeReplica, stage.restart(2))
    by_leader: list[bool] = []

    def note(flight: InFlight) -> bool:
        if not isinstance(flight.message, CheckpointChunk):
            return True
        is_leader = flight.source == replica.group.leader
        if is_leader or follower_gives:
            by_leader.append(is_leader)
        return is_leader or follower_gives

    stage.run(1_000 * MS, note)
    assert replica.group.in_service
    assert replica.transfer.checkpoints_installed == 1
    assert len(by_leader) > 4
    assert sum(by_leader) == (1 if follower_gives else len(by_leader))


def reading() -> tuple[Stage, list[Replica]]:
    """Three replicas with disks, each of which has begun to read a checkpoint."""
    stage = Stage(MULTIPAXOS, 3, machine, durable=True, limits=Limits(checkpoint_operations=INTERVAL, max_transfer_bytes=40))
    (client,) = open_sessions(stage, 1)
    put_at_once(stage, client, 2 * INTERVAL)
    replicas = cast(list[Replica], stage.replicas)
    assert all(replica.reader.checkpoint for replica in replicas)
    return stage, replicas


def put_at_once(stage: Stage, client: Client, count: int, keep: Any = lambda flight: True) -> None:
    """Time stands still meanwhile, so no replica reads on."""
    for number in range(count):
        handle = stage.call(client, KV.encode("put", (b"key-%d" % (number % 7), b"x" * 20)))
        stage.settle(keep)
        assert isinstance(stage.results[handle], bytes)


def test_each_checkpoint_is_read_once_even_across_a_restart() -> None:
    stage, replicas = reading()
    stage.crash(2)
    stage.restart(2)
    stage.run(100 * MS)
    (size,) = {replica.metrics()["checkpoint_bytes"] for replica in replicas[:2]}
    assert cast(Replica, stage.replicas[2]).metrics()["checkpoint_bytes"] == size > 0
    assert not any(replica.state.checkpoints.kept_after for replica in replicas), "nobody reads any more"

    def is_no_digest(flight: InFlight) -> bool:
        assert not isinstance(flight.message, StateDigest), "a checkpoint was read again"
        return True

    replicas[0].view_change.start_next("scenario")
    stage.run(100 * MS, is_no_digest)


@pytest.mark.parametrize("is_whole", [False, True])
def test_reading_a_checkpoint_stops_when_the_state_is_replaced(is_whole: bool) -> None:
    """The chunks that have arrived stay on its disk. `is_whole`: all of them arrive before it would read the next one of its own."""
    stage, (r0, r1, r2) = reading()
    put_at_once(stage, stage.client(), 4 * INTERVAL, lambda flight: flight.destination != 2)
    for index, replica in enumerate((r0, r1)):
        while replica.reader.checkpoint is not None:
            stage.fire(index, "checkpoint")
    put_at_once(stage, stage.client(), 2 * INTERVAL, lambda flight: flight.destination != 2)
    assert r0.state.log.start > r2.state.log.last
    assert "checkpoint" in stage.ports[2].timers
    chunks = iter(range(1_000 if is_whole else 3))
    for index, timer in ((0, "heartbeat"), (2, "gap")):
        stage.fire(index, timer)
        stage.settle(lambda flight: not isinstance(flight.message, CheckpointChunk) or next(chunks, None) is not None)
    assert (r2.state.arrival is None, r2.transfer.checkpoints_installed) == (is_whole, is_whole)
    stage.fire(2, "checkpoint")
    assert r2.reader.checkpoint is (r2.state.checkpoint if is_whole else None)  # a fetched state is read to compact the disk
    assert ("checkpoint" in stage.ports[2].timers) == is_whole
    stage.run(1_000 * MS)
    assert r2.state.snapshot() == r0.state.snapshot()
    stage.crash(2)
    assert cast(Replica, stage.restart(2)).state.snapshot() == r0.state.snapshot()


def test_the_checkpoint_of_a_configuration_is_read_though_another_one_was_being_read() -> None:
    stage, replicas = reading()
    replicas[0].view_change.configure(Configuration(1, 7))
    stage.settle()
    position = replicas[0].state.log.last
    read: set[int] = set()

    def note(flight: InFlight) -> bool:
        if isinstance(flight.message, StateDigest):
            read.add(flight.message.position)
        return True

    stage.run(100 * MS, note)
    assert read == {position}
