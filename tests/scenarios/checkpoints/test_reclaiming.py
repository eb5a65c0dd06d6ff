"""A state that shrinks frees its log, undo data, results and disk, without further operations. Any other state gets no extra checkpoint."""

import msgspec
import pytest
from acting import MS

from stretto import Map, Service, operation
from stretto.catalog import protocol
from stretto.core.config import Limits
from stretto.replication.checkpoints import reclaim
from stretto.replication.messages import GetResult
from stretto.replication.reads import large_results
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing.stage import Stage

INTERVAL = 10 * MS
SIZE, COUNT = 4_000, 20


class Job(msgspec.Struct, frozen=True):
    payload: bytes


class Backlog(Service):
    def __init__(self) -> None:
        self.ready = Map[int, Job]()
        self.taken = Map[int, Job]()
        self.blobs = Map[int, bytes]()

    @operation
    def put(self, key: int, payload: bytes) -> None:
        self.ready[key] = Job(payload)

    @operation
    def take(self, key: int) -> tuple[int, Job]:
        self.taken[key] = self.ready.pop(key)
        return key, self.taken[key]

    @operation
    def finish(self, key: int) -> None:
        del self.taken[key]

    @operation
    def write(self, first: int, count: int, value: bytes) -> None:
        for key in range(first, first + count):
            self.blobs[key] = value

    @operation
    def reverse(self, key: int) -> None:
        self.blobs[key] = self.blobs[key][::-1]


CODEC = ServiceCodec(Backlog)


@pytest.fixture(autouse=True)
def _small_scale(monkeypatch):
    monkeypatch.setattr(reclaim, "MIN_BYTES", 3 * SIZE)
    monkeypatch.setattr(reclaim, "INTERVAL_NS", INTERVAL)
    monkeypatch.setattr(large_results, "_BURST_NS", 4 * INTERVAL)
    monkeypatch.setattr("stretto.replication.rsm.checkpoint_policy.AT_ONCE", 8)


class Cluster:
    def __init__(self, name="multipaxos", durable=True):
        n = 1 if name == "unreplicated" else 3
        self.stage = Stage(protocol(name), n, lambda: ServiceMachine(Backlog), limits=Limits(), durable=durable)
        self.stage.run(100 * MS)
        self.client = self.stage.client()
        self.leader = self.stage.replicas[0]
        self.call("write", 0, 0, b"")
        self.idle()

    def call(self, method, *args):
        handle = self.stage.call(self.client, CODEC.encode(method, args))
        self.stage.settle()
        for _ in range(100):
            if handle not in self.stage.results:
                self.stage.run(MS)
        return CODEC.decode(method, self.stage.results[handle])

    def for_all(self, method, *args):
        for key in range(COUNT):
            self.call(method, key, *args)
        self.idle()

    def idle(self, intervals=3):
        self.stage.run(intervals * INTERVAL)

    def drain_a_backlog(self):
        self.for_all("put", bytes(SIZE))
        self.for_all("take")
        self.for_all("finish")
        self.idle(6)

    def disk_bytes(self, index=0):
        """Without the recent large results, which every checkpoint keeps up to a fixed size, since clients may still fetch them."""
        return len(msgspec.msgpack.encode([each for each in self.stage.ports[index].records if not getattr(each, "large_results", ())]))


@pytest.mark.parametrize(("name", "durable"), [("adaptive", True), ("speculative", False), ("nopaxos", True), ("unreplicated", True)])
def test_a_drained_backlog_is_freed_in_an_idle_cluster(name, durable):
    cluster = Cluster(name, durable)
    cluster.drain_a_backlog()
    for index, replica in enumerate(cluster.stage.replicas):
        assert replica.state.log.start == replica.state.log.last
        assert replica.metrics()["large_result_bytes"] == 0
        assert cluster.disk_bytes(index) < SIZE
    cluster.call("put", 1, b"next")
    assert cluster.call("take", 1) == (1, Job(b"next"))


def test_a_replica_that_missed_the_dropped_log_gets_the_checkpoint():
    cluster = Cluster()
    cluster.stage.crash(2)
    cluster.call("write", 0, 1, b"stays")
    cluster.drain_a_backlog()
    restarted = cluster.stage.restart(2)
    cluster.idle(20)
    assert restarted.transfer.checkpoints_installed == 1
    assert restarted.state.snapshot() == cluster.leader.state.snapshot()


def test_a_large_value_among_many_small_ones_is_freed():
    cluster = Cluster("unreplicated")
    cluster.call("write", 0, 200, b"")
    cluster.call("write", 1, 1, bytes(10 * SIZE))
    cluster.idle()
    cluster.call("write", 1, 1, b"")
    cluster.idle()
    assert cluster.disk_bytes() < SIZE


def test_growing_and_overwriting_cause_no_checkpoint():
    cluster = Cluster("unreplicated")
    before = cluster.leader.state.checkpoint_positions()
    cluster.for_all("put", bytes(SIZE))
    for _ in range(4):
        cluster.for_all("write", 1, bytes(SIZE))
    assert cluster.leader.state.checkpoint_positions() == before


def test_moving_all_values_causes_at_most_one_checkpoint():
    """A move has the undo data of a deletion."""
    cluster = Cluster("unreplicated")
    cluster.for_all("put", bytes(SIZE))
    read = {cluster.leader.reader.last_read}
    for key in range(COUNT):
        cluster.call("take", key)
        cluster.idle()
        read.add(cluster.leader.reader.last_read)
    assert len(read) <= 2


def test_false_detections_back_off():
    """A small request that rewrites a large value has the undo data of a deletion."""
    cluster = Cluster("unreplicated")
    cluster.call("write", 0, 1, bytes(10 * SIZE))
    read = set()
    for _ in range(64):
        cluster.call("reverse", 0)
        cluster.idle()
        read.add(cluster.leader.reader.last_read)
    assert len(read) <= 8


def test_results_do_not_expire_while_a_client_fetches_them():
    cluster = Cluster("unreplicated")
    cluster.for_all("put", bytes(SIZE))
    for key in range(COUNT):
        cluster.call("take", key)
    log = cluster.leader.state.log
    client = log.entry_at(log.last).client
    kept = cluster.leader.results
    kept.expire()
    for reference in list(kept._kept[True])[:3]:
        kept.on_get_result(client, GetResult(reference))
        cluster.idle()
    assert kept.metrics()["large_result_bytes"] > COUNT * SIZE
    cluster.idle()
    assert kept.metrics()["large_result_bytes"] == 0
