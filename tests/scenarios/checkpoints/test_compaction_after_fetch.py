"""Fetched chunks are appended to a replica's records. A compaction then removes the state that they replace."""

import pytest
from acting import MS

from stretto.apps.kv import KeyValueStore
from stretto.catalog import protocol
from stretto.core.config import Limits
from stretto.replication.messages import CheckpointChunk, StoredChunk
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing.stage import Stage

APPEND = ServiceCodec(KeyValueStore).encode("append", (b"key", bytes(50)))


def cluster(name="multipaxos"):
    limits = Limits(checkpoint_operations=5, max_transfer_bytes=400)
    stage = Stage(protocol(name), 3, lambda: ServiceMachine(KeyValueStore), durable=True, limits=limits)
    write(stage)
    return stage


def write(stage):
    client = stage.client()
    for _ in range(16):
        stage.call(client, APPEND)
        stage.run(10 * MS)
    stage.run(200 * MS)


def miss_writes(stage):
    stage.crash(2)
    write(stage)
    return stage.restart(2)


def copies(stage):
    return sum(isinstance(record, StoredChunk) and not record.cursor for record in stage.ports[2].records)


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["multipaxos", "adaptive", "speculative"])
def test_a_fetch_leaves_one_copy(name):
    stage = cluster(name)
    follower = miss_writes(stage)
    stage.run(300 * MS)
    assert (follower.metrics()["checkpoints_installed"], copies(stage)) == (1, 1)


def test_a_start_repeats_a_compaction_that_a_crash_has_prevented():
    stage = cluster()
    miss_writes(stage)
    stage.ports[2].compact = lambda records: None
    stage.run(300 * MS)
    assert copies(stage) == 2
    stage.crash(2)
    follower = stage.restart(2)
    stage.run(300 * MS)
    assert (follower.metrics()["checkpoints_installed"], copies(stage)) == (0, 1)
    assert follower.state.snapshot() == stage.replicas[0].state.snapshot()


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_wiped_replica_compacts_only_after_an_interrupted_fetch(is_interrupted):
    stage = cluster()
    stage.ports[2].records.clear()
    miss_writes(stage)
    if is_interrupted:
        stage.run(100 * MS, lambda flight: not (isinstance(flight.message, CheckpointChunk) and flight.message.following is None))
        assert copies(stage)
        stage.crash(2)
        stage.restart(2)
    stage.run(300 * MS)
    assert (copies(stage), stage.replicas[2].reader.last_read > 0) == (1, is_interrupted)
