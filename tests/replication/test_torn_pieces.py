"""A large piece of a checkpoint is begun by one release and continued by another, which reads other bytes for it."""

from __future__ import annotations

import msgspec
import pytest

from stretto import Cell, Service, operation
from stretto.core.config import Limits
from stretto.protocols.multipaxos import MULTIPAXOS
from stretto.replication.checkpoint import Assembly, Checkpoint, TornPiece, _unmarked, as_record
from stretto.replication.copying import Copying
from stretto.replication.messages import CheckpointChunk
from stretto.replication.observing import Observer
from stretto.replication.state import ReplicatedState
from stretto.services.service import ServiceCodec, ServiceMachine
from stretto.testing import RecordingPort
from stretto.testing.stage import Stage

MS = 1_000_000
BACKUP = 1 << 21
CHUNKS = range(1, 8)


class Page(Service):
    def __init__(self) -> None:
        self.text = Cell[str]("")

    @operation
    def write(self, text: str) -> None:
        self.text.value = text

    @operation
    def fail(self) -> None:
        raise ValueError("a long text " * 30)


@pytest.fixture(params=[0, 1])
def stage(request, monkeypatch):
    """A session's last result is a failure. One replica keeps its text in checkpoints, as the earlier release does."""
    stage = Stage(MULTIPAXOS, 3, lambda: ServiceMachine(Page), limits=Limits(checkpoint_operations=10, max_transfer_bytes=100))
    earlier, without_texts = stage.replicas[request.param].state.sessions, Checkpoint._without_texts
    monkeypatch.setattr(Checkpoint, "_without_texts", lambda self, of: of if self._sessions is earlier else without_texts(self, of))
    read = Checkpoint.read

    def read_without_marks(self, place, room):
        if self._sessions is not earlier:
            return read(self, place, room)
        data, following = read(self, _unmarked(place), room)
        return data, following and _unmarked(following)

    monkeypatch.setattr(Checkpoint, "read", read_without_marks)
    codec, writer = ServiceCodec(Page), stage.client()
    stage.call(stage.client(), codec.encode("fail", ()))
    for number in range(35):
        stage.call(writer, codec.encode("write", (str(number) * 300,)))
        stage.run(20 * MS)
    return stage


def silent_after(chunks):
    """Replica 1 gives so many chunks, and replica 0 has to give the others."""
    places = set()

    def keep(flight):
        if type(flight.message) is not CheckpointChunk:
            return True
        if flight.source != 1:
            return flight.source == 0 and len(places) > chunks
        places.add(flight.message.place)
        return len(places) <= chunks

    return keep


@pytest.mark.parametrize("chunks", CHUNKS)
def test_a_replica_recovers(stage, chunks):
    stage.crash(2)
    replica = stage.restart(2)
    stage.run(2_000 * MS, silent_after(chunks))
    assert replica.group.in_service
    assert replica.state.machine.snapshot() == stage.replicas[0].state.machine.snapshot()


@pytest.mark.parametrize("chunks", CHUNKS)
def test_a_backup_can_be_restored(stage, chunks):
    records, leader = [], stage.replicas[0]
    stage.nodes[BACKUP] = Copying(
        stage._port(BACKUP), stage.config, 1, leader.state.committed, records.clear, records.append, lambda: None, life=leader.state.life
    )
    stage.run(5_000 * MS, silent_after(chunks))
    assert all(len(msgspec.msgpack.decode(record.place)) == 3 for record in records if getattr(record, "place", b"")), "no marks"
    state = ReplicatedState(ServiceMachine(Page), 10, 10)
    state.begin_life(leader.group.life)
    for record in records:
        state.replay(record)
    assert state.machine.snapshot() == leader.state.machine.snapshot()


@pytest.mark.parametrize("chunks", CHUNKS)
def test_an_observer_gets_the_state(stage, chunks):
    observer = Observer(stage._port(BACKUP), RecordingPort(0), stage.config, ("here", 1), ServiceMachine(Page), stage.client(), print)
    stage.nodes[BACKUP] = observer
    stage.run(5_000 * MS, silent_after(chunks))
    assert observer.state.machine.snapshot() == stage.replicas[0].state.machine.snapshot()


def test_a_piece_whose_middle_comes_from_the_other_release_is_refused(stage):
    """Its length would fit, and its value would have shifted bytes."""
    codec, writer = ServiceCodec(Page), stage.client()
    for _ in range(25):
        stage.call(writer, codec.encode("write", (str(list(range(2_000))),)))
        stage.run(20 * MS)

    def fetch():
        assembly, place, sources = Assembly(), b"", iter((0, 1))
        while place is not None:
            state = stage.replicas[next(sources, 0)].state
            while (chunk := state.checkpoints.read(BACKUP, state.checkpoint, place, 1_000)) is None:
                pass
            assembly.add(chunk.data, place := chunk.following)

    with pytest.raises(TornPiece):
        fetch()


def test_a_backup_joins_no_piece_from_two_replicas_of_the_earlier_release(stage):
    """One may have copied its state from this release, and so lack the texts. Neither checks what the other has given."""
    state, records = stage.replicas[0].state, []
    copying = Copying(
        port := RecordingPort(0), stage.config, 0, state.committed, records.clear, records.append, lambda: None, life=state.life
    )
    place = b""
    for source in (0, 0, 1):
        while (chunk := state.checkpoints.read(BACKUP, state.checkpoint, place, 5)) is None:
            pass
        copying.on_message(source, CheckpointChunk(*msgspec.structs.astuple(as_record(chunk))))
        place = chunk.following
    assert [(to, bool(question.place)) for to, question in port.sent[1:]] == [(0, True), (0, True), (1, False)]
