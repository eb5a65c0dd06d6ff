"""Small chunks of a checkpoint travel as datagrams, and overtake the large ones. That costs no timeout."""

import pytest

import stretto
from stretto.catalog import protocol
from stretto.core.config import Limits
from stretto.replication.clients.backup import Copying
from stretto.replication.messages import CheckpointChunk, FetchCheckpoint
from stretto.replication.reconfig.observer import Observer
from stretto.replication.recovery.reorder_buffer import EarlyChunks
from stretto.services.codec import ServiceCodec
from stretto.services.service import newest
from stretto.testing.port import RecordingPort
from stretto.testing.stage import CLIENT_BASE, Stage

MS = 1_000_000
OUTSIDE = CLIENT_BASE + 99


class Blobs(stretto.Service):
    def __init__(self) -> None:
        self.blobs = stretto.Map[int, bytes]()

    @stretto.operation
    def put(self, key: int, size: int) -> None:
        self.blobs[key] = bytes(size)


CODEC = ServiceCodec(Blobs)


@pytest.fixture(params=[(Limits().max_transfer_bytes, 262_144), (2_000, 50_000)], ids=["default", "small chunks"])
def stage(request):
    """A cluster with large values, whose replica 2 is down."""
    transfer_bytes, value_bytes = request.param
    limits = Limits(checkpoint_operations=4, max_transfer_bytes=transfer_bytes)
    stage = Stage(protocol("multipaxos"), 3, lambda: newest(Blobs), limits=limits)
    client = stage.client()
    for number in range(80):
        stage.call(client, CODEC.encode("put", (number, value_bytes if number < 6 else 1)))
        stage.run(5 * MS)
    stage.crash(2)
    assert stage.replicas[0].state.log.start > 6
    return stage


def fetch(stage, receiver):
    """Deliver large chunks only when the givers have sent all that they may. Once the first chunk has come, no other timer fires."""
    for _ in range(5_000):
        if stage.waiting(CheckpointChunk):
            break
        if stage.in_flight:
            stage.deliver_one(stage.in_flight[0])
        else:
            stage.fire(*min((when, at, name) for at, port in stage.ports.items() for name, when in port.timers.items())[1:])
    overtaken = 0
    while True:
        large = [flight for flight in stage.waiting(CheckpointChunk, to=receiver) if len(flight.message.data) > 1_400]
        if small := [flight for flight in stage.in_flight if flight not in large]:
            overtaken += bool(large) and isinstance(small[0].message, CheckpointChunk)
            stage.deliver_one(small[0])
        elif givers := [index for index in (0, 1) if "give" in stage.ports[index].timers]:
            stage.fire(givers[0], "give")
        elif large:
            stage.deliver_one(large[0])
        else:
            assert overtaken
            return


def test_a_replica_recovers(stage):
    replica = stage.restart(2)
    fetch(stage, 2)
    assert replica.transfer.checkpoints_installed == 1


def test_an_observer_catches_up(stage):
    port, place = stage._port(OUTSIDE), ("127.0.0.1", 7_009)
    stage.nodes[OUTSIDE] = observer = Observer(port, RecordingPort(0), stage.config, place, newest(Blobs), stage.client(), print)
    fetch(stage, OUTSIDE)
    assert observer.state.committed >= 80


def test_a_backup_is_made(stage):
    done, target = [], stage.replicas[1].state.committed
    stage.nodes[OUTSIDE] = Copying(
        stage._port(OUTSIDE), stage.config, 1, target, list, id, lambda: done.append(True), cluster_id=stage.replicas[0].group.cluster_id
    )
    fetch(stage, OUTSIDE)
    assert done


def test_out_of_order_chunks_take_limited_memory():
    early, data = EarlyChunks(), bytes(1 << 20)
    for number in range(100):
        chunk = CheckpointChunk(1, b"", 0, b"%d" % number, None, 0, data)
        assert list(early.in_order(0, chunk, lambda: FetchCheckpoint(1, b"", b"next", 1))) == [chunk]
    assert 0 < len(early.snapshot()) < 10
