"""Large results: replicas reply with references, the client fetches the result once, and a result that is too large is refused."""

from collections.abc import Sequence
from typing import Any, cast

import pytest
from acting import MS

from stretto import Cell, ResultTooLarge, Service, operation, query
from stretto.catalog import protocol
from stretto.core.config import Limits
from stretto.core.errors import RequestTimeout
from stretto.core.results import LARGE, MAX_TOGETHER
from stretto.core.state_machine import encode
from stretto.replication.messages import GetResult, Request, ResultReply
from stretto.replication.replica import Replica
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing.stage import CLIENT_BASE, InFlight, Stage

PROTOCOLS = ["adaptive", "speculative", "multipaxos", "multipaxos-batched", "fastpaxos", "nopaxos", "unreplicated"]


class Sizes(Service):
    def __init__(self) -> None:
        self.total = Cell[int](0)

    @query
    def read(self, size: int) -> bytes:
        return bytes(size)

    @operation
    def take(self, size: int) -> bytes:
        self.total.value += 1
        return bytes([self.total.value]) * size

    @query
    def count(self) -> int:
        return self.total.value


CODEC = ServiceCodec(Sizes)


class Cluster:
    def __init__(self, name: str = "adaptive", *, together: bool = False, **limits: int) -> None:
        n = 1 if name == "unreplicated" else 3
        self.stage = Stage(protocol(name), n, lambda: ServiceMachine(Sizes), limits=Limits(**limits), together=together)
        self.stage.run(100 * MS)
        for replica in self.replicas:
            replica.state.machine = cast(Any, replica.state.machine)._machine  # a watched one undoes also what changed nothing
        self.client = self.stage.client()
        assert self.call("count") == 0

    @property
    def replicas(self) -> list[Replica]:
        return cast(list[Replica], self.stage.replicas)

    def begin(self, method: str, *args: Any) -> int:
        return self.stage.call(self.client, CODEC.encode(method, args))

    def begin_together(self, method: str, sizes: Sequence[int]) -> list[int]:
        """Make these calls while another is under way, so that they leave in one request when it ends."""
        self.begin("count")
        return [self.begin(method, size) for size in sizes]

    def end(self, method: str, handle: int) -> Any:
        result = self.stage.results[handle]
        if not isinstance(result, bytes):
            raise result
        return CODEC.decode(method, result)

    def call(self, method: str, *args: Any, ms: int = 300) -> Any:
        handle = self.begin(method, *args)
        self.stage.run(ms * MS)
        return self.end(method, handle)

    def forget(self) -> None:
        """Let every replica drop its large results."""
        for replica in self.replicas:
            for reference in [*replica.results._kept[False], *replica.results._kept[True]]:
                replica.results._drop(reference)


@pytest.mark.parametrize("name", PROTOCOLS)
def test_a_large_result_is_sent_by_one_replica(name: str) -> None:
    cluster = Cluster(name)
    sent: list[InFlight] = []

    def seen(flight: InFlight) -> bool:
        if isinstance(flight.message, ResultReply):
            sent.append(flight)
        return True

    handle = cluster.begin("take", 100_000)
    cluster.stage.run(100 * MS, seen)
    assert cluster.end("take", handle) == b"\1" * 100_000
    assert len(sent) == 1
    for replica in cluster.replicas:
        assert all(len(result) <= LARGE for results in replica.state.effects.results for result in results or ())
        assert replica.metrics()["large_result_bytes"] > 100_000


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
def test_a_result_that_is_too_large_is_refused_and_nothing_has_changed(name: str) -> None:
    cluster = Cluster(name, max_result_bytes=5_000)
    cluster.stage.run(2_000 * MS)  # the setting comes by the log
    for method in ("take", "read"):
        with pytest.raises(ResultTooLarge, match="a result of 5004 bytes; max_result_bytes is 5000"):
            cluster.call(method, 5_001)
    assert cluster.call("count") == 0
    assert cluster.call("take", 4_000) == b"\1" * 4_000
    assert len({replica.state.machine.snapshot() for replica in cluster.replicas}) == 1


@pytest.mark.parametrize("name", PROTOCOLS)
def test_in_one_request_only_those_calls_fail_whose_results_are_too_large(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("stretto.replication.clients.session_client.SessionClient.initial_calls", 5)
    cluster = Cluster(name, together=True, client_sessions=1, max_result_bytes=5_000)
    cluster.stage.run(2_000 * MS)
    last = cluster.replicas[0].state.log.last
    handles = cluster.begin_together("take", [10, 5_001, 2_000, 6_000, 10])
    cluster.stage.run(300 * MS)
    assert cluster.replicas[0].state.log.last == last + 2
    assert cluster.end("take", handles[0]) == b"\1" * 10
    assert cluster.end("take", handles[2]) == b"\2" * 2_000
    assert cluster.end("take", handles[4]) == b"\3" * 10
    for place in (1, 3):
        with pytest.raises(ResultTooLarge):
            cluster.end("take", handles[place])
    assert cluster.call("count") == 3


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
def test_results_that_are_large_together_are_sent_by_one_replica(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("stretto.replication.clients.session_client.SessionClient.initial_calls", 100)
    monkeypatch.setattr("stretto.protocols.speculative.client.SpeculativeClient.initial_calls", 100)
    cluster = Cluster(name, together=True, client_sessions=1)
    last = cluster.replicas[0].state.log.last
    sent: list[int] = []

    def seen(flight: InFlight) -> bool:
        if isinstance(flight.message, ResultReply):
            sent.append(len(flight.message.result or b""))
        return True

    handles = cluster.begin_together("take", [900] * 100)
    cluster.stage.run(100 * MS, seen)
    assert [cluster.end("take", handle) for handle in handles] == [bytes([count]) * 900 for count in range(1, 101)]
    assert cluster.replicas[0].state.log.last == last + 2, "they have travelled in one request"
    assert len(sent) == 100
    for replica in cluster.replicas:
        (results,) = replica.state.effects.results[-1:]
        assert results is not None
        assert sum(map(len, results)) <= MAX_TOGETHER
    handles = cluster.begin_together("take", [900] * 100)
    cluster.stage.run(100 * MS, seen)
    assert [len(cluster.end("take", handle)) for handle in handles] == [900] * 100
    assert len(sent) == 100, "the client has learned to send fewer at a time"


def test_another_replica_is_asked_if_one_is_silent_or_does_not_have_it() -> None:
    cluster = Cluster()
    handle = cluster.begin("take", 2_000)
    cluster.stage.settle(lambda flight: not isinstance(flight.message, GetResult))
    assert handle not in cluster.stage.results
    cluster.stage.run(100 * MS)
    assert cluster.end("take", handle) == b"\1" * 2_000
    (sender,) = {cluster.client._fetcher._giver}  # type: ignore[attr-defined]
    results = cluster.replicas[sender].results
    handle = cluster.begin("take", 3_000)
    cluster.stage.settle(lambda flight: not isinstance(flight.message, GetResult))
    for reference in list(results._kept[True]):
        results._drop(reference)
    cluster.stage.run(100 * MS)
    assert cluster.end("take", handle) == b"\2" * 3_000


def test_a_read_is_repeated_when_its_result_is_lost() -> None:
    cluster = Cluster()
    handle = cluster.begin("read", 2_000)
    cluster.stage.settle(lambda flight: not isinstance(flight.message, GetResult))
    cluster.forget()
    last = cluster.replicas[0].state.log.last
    cluster.stage.run(100 * MS)
    assert cluster.end("read", handle) == bytes(2_000)
    assert cluster.replicas[0].state.log.last == last + 1


def test_a_call_in_order_is_not_executed_again_when_its_result_is_lost() -> None:
    """Later ones of its order may have been executed."""
    cluster, ended = Cluster(), list[object]()
    cluster.client.call(CODEC.encode("read", (2_000,)), ended.append, order=7)
    cluster.stage.ports[CLIENT_BASE].end_burst(cluster.client)
    cluster.stage.settle(lambda flight: not isinstance(flight.message, GetResult))
    cluster.forget()
    cluster.stage.run(100 * MS)
    assert ["changed nothing; its result is lost" in str(end) for end in ended] == [True]


def test_a_write_is_never_executed_again() -> None:
    cluster = Cluster()
    handle = cluster.begin("take", 2_000)
    cluster.stage.settle(lambda flight: not isinstance(flight.message, GetResult))
    cluster.forget()
    cluster.stage.run(6_000 * MS)
    with pytest.raises(RequestTimeout, match="the operation has happened; its result could not be fetched in time"):
        cluster.end("take", handle)
    assert cluster.call("count") == 1


@pytest.mark.parametrize(("silent", "outcomes"), [((), [RequestTimeout]), ((2,), [RequestTimeout]), ((1, 2), [])])
def test_a_patient_call_ends_soon_if_most_replicas_have_dropped_its_result(silent, outcomes):
    """A Redis gateway waits for a day, and may hold all other commands meanwhile."""
    cluster, ended = Cluster(), []
    cluster.client.call(CODEC.encode("take", (2_000,)), ended.append, timeout_ns=3_600_000 * MS)
    cluster.stage.ports[CLIENT_BASE].end_burst(cluster.client)
    cluster.stage.settle(lambda flight: not isinstance(flight.message, GetResult))
    cluster.forget()
    cluster.stage.run(10_000 * MS, lambda flight: not (isinstance(flight.message, GetResult) and flight.destination in silent))
    assert [type(end) for end in ended] == outcomes


@pytest.mark.thorough
def test_results_are_kept_within_a_number_of_bytes() -> None:
    cluster = Cluster(max_result_bytes=20_000_000)
    cluster.stage.run(2_000 * MS)
    for size in range(9_000_000, 9_000_006):
        assert len(cluster.call("read", size, ms=5_000)) == size
    cluster.stage.run(20_000 * MS)
    assert all(replica.metrics()["large_result_bytes"] <= 40_000_000 for replica in cluster.replicas)


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
@pytest.mark.parametrize(("calls", "answered"), [(10, 10), (20, 16)])
def test_a_burst_of_changes_may_exceed_the_budget_eight_times_for_a_while(monkeypatch, name, calls, answered):
    monkeypatch.setattr("stretto.replication.reads.sizes._KEPT_BYTES", 0)
    monkeypatch.setattr("stretto.replication.reads.large_results._BURST_NS", 300 * MS)
    cluster = Cluster(name, max_result_bytes=10_100)
    handles = [cluster.begin("take", 10_000) for _ in range(calls)]
    cluster.stage.run(100 * MS, lambda flight: not isinstance(flight.message, GetResult))
    cluster.stage.run(1_000 * MS)
    assert sum(handle in cluster.stage.results for handle in handles) == answered
    assert all(replica.metrics()["large_result_bytes"] <= 20_200 for replica in cluster.replicas)


@pytest.mark.thorough
def test_reads_beyond_the_budget_do_not_drop_each_others_results_for_ever(monkeypatch):
    monkeypatch.setattr("stretto.replication.reads.sizes._KEPT_BYTES", 160_000)
    monkeypatch.setattr("stretto.replication.clients.result_fetch._WINDOW_BYTES", 20_000)
    cluster = Cluster("multipaxos", together=True, max_result_bytes=20_000)
    sizes = range(3_000, 3_250)
    handles = cluster.begin_together("read", sizes)
    cluster.stage.run(100 * MS)
    assert [len(cluster.end("read", handle)) for handle in handles] == list(sizes)


@pytest.mark.parametrize("clients", [1, 4])
def test_pipelines_lose_no_result_although_they_read_many_times_the_budget(monkeypatch, clients):
    monkeypatch.setattr("stretto.replication.reads.sizes._KEPT_BYTES", 0)
    monkeypatch.setattr("stretto.replication.clients.batching._MAX_PIPELINE_BYTES", 20_000)
    monkeypatch.setattr("stretto.replication.clients.result_fetch._MAX_BACKLOG_BYTES", 5_000)
    cluster, ended = Cluster(together=True, max_result_bytes=16_000), []
    for index in range(clients):
        client = cluster.stage.client()
        for size in range(40):
            client.call(CODEC.encode("read", (8_000 + 40 * index + size,)), ended.append, order=7)
        client.port.end_burst(client)
    cluster.stage.run(500 * MS)
    assert sorted(len(CODEC.decode("read", result)) for result in ended) == list(range(8_000, 8_000 + 40 * clients))


def test_equal_results_are_kept_once() -> None:
    cluster = Cluster()
    for _ in range(3):
        assert cluster.call("read", 5_000) == bytes(5_000)
    assert all(5_000 < replica.metrics()["large_result_bytes"] < 6_000 for replica in cluster.replicas)


def test_equal_results_are_fetched_once() -> None:
    cluster = Cluster()
    handles = [cluster.begin("read", 5_000) for _ in range(10)]
    cluster.stage.settle(lambda flight: not isinstance(flight.message, GetResult))
    assert len(cluster.client._fetcher.fetches) == 1  # type: ignore[attr-defined]
    cluster.stage.run(100 * MS)
    assert [cluster.end("read", handle) for handle in handles] == [bytes(5_000)] * 10


def with_unfetched_result(name: str) -> tuple[Stage, int]:
    """A cluster on disk that has committed a call, whose client could not fetch the result yet."""
    stage = Stage(protocol(name), 1 if name == "unreplicated" else 3, lambda: ServiceMachine(Sizes), durable=True)
    handle = stage.call(stage.client(), CODEC.encode("take", (5_000,)))
    stage.run(400 * MS, lambda flight: type(flight.message) is not GetResult)
    assert handle not in stage.results
    return stage, handle


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["adaptive", "unreplicated"])
@pytest.mark.parametrize("end", ["stop", "crash", "crash after a checkpoint"])
def test_a_large_result_outlasts_a_restart_of_all_replicas(name: str, end: str) -> None:
    stage, handle = with_unfetched_result(name)
    for index, replica in enumerate(cast(list[Replica], stage.replicas)):
        if end == "crash after a checkpoint":
            replica.reader.compact_now()
        stage.crash(index)
        if end == "stop":
            stage.ports[index].records = list(replica.final_records())
        assert any(isinstance(record, Request) for record in stage.ports[index].records) == (end == "crash")
    stage.lose()
    for index in range(stage.config.n):
        stage.restart(index)
    stage.run(2_000 * MS)
    assert stage.results[handle] == encode(b"\1" * 5_000)


def test_no_checkpoint_has_an_old_result() -> None:
    """It may be a copy of deleted data."""
    stage, _ = with_unfetched_result("unreplicated")
    replica = cast(Replica, stage.replicas[0])
    assert b"\1" * 5_000 in encode(replica.results.records())
    stage.run(61_000 * MS)
    assert replica.results.records() == []
