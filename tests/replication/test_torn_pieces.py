"""A large piece of a checkpoint is begun by one release and continued by another, which reads other bytes for it."""

from __future__ import annotations

import pytest

from stretto import Cell, Service, operation
from stretto.core.config import Limits
from stretto.protocols.multipaxos import MULTIPAXOS
from stretto.replication.checkpoint import Checkpoint
from stretto.replication.copying import Copying
from stretto.replication.messages import CheckpointChunk
from stretto.replication.state import ReplicatedState
from stretto.services.service import ServiceCodec, ServiceMachine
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
        if type(flight.message) is not CheckpointChunk or flight.source == 0:
            return True
        places.add(flight.message.place)
        return flight.source == 1 and len(places) <= chunks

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
    stage.nodes[BACKUP] = Copying(stage._port(BACKUP), stage.config, 1, leader.state.committed, records.clear, records.append, lambda: None)
    stage.run(5_000 * MS, silent_after(chunks))
    state = ReplicatedState(ServiceMachine(Page), 10, 10)
    state.begin_life(leader.group.life)
    for record in records:
        state.replay(record)
    assert state.machine.snapshot() == leader.state.machine.snapshot()
