"""Operations that only read are answered without a log entry, and never with less than what has completed before."""

from typing import Any, cast

import pytest
from acting import MS

from stretto import Cell, Service, operation, query
from stretto.catalog import protocol
from stretto.core.errors import ClusterUnavailable
from stretto.replication.clients.session_client import SessionClient
from stretto.replication.messages import Query, QueryReply, Request
from stretto.replication.replica import Replica
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing.stage import InFlight, Stage

REPLICATED = ["adaptive", "speculative", "multipaxos", "multipaxos-batched", "fastpaxos", "nopaxos"]
EVERY = [*REPLICATED, "unreplicated"]


class Clocked(Service):
    """A number, and when it was set."""

    def __init__(self) -> None:
        self.number = Cell[int](0)
        self.set_ns = Cell[int](0)

    @operation
    def add(self, amount: int) -> int:
        self.number.value += amount
        self.set_ns.value = self.now_ns
        return self.number.value

    @query
    def read(self) -> int:
        return self.number.value

    @query
    def age_ns(self) -> int:
        return self._now() - self.set_ns.value

    def _now(self) -> int:
        return self.now_ns

    @query
    def drawn(self) -> int:
        try:
            return self.random.randrange(1 << 30)
        except RuntimeError:
            return 0

    @query
    def text(self, length: int) -> str:
        return "x" * length


CODEC = ServiceCodec(Clocked)


class Cluster:
    """A stage with this service and one client, which has a session."""

    def __init__(self, name: str, n: int = 3) -> None:
        self.stage = Stage(protocol(name), 1 if name == "unreplicated" else n, lambda: ServiceMachine(Clocked))
        self.stage.run(100 * MS)
        self.client = cast(SessionClient, self.stage.client())
        assert self.call("add", 1) == 1
        self.stage.run(100 * MS)

    @property
    def replicas(self) -> list[Replica]:
        return cast(list[Replica], self.stage.replicas)

    @property
    def last(self) -> list[int]:
        return [replica.state.log.last for replica in self.replicas]

    def begin(self, name: str, *arguments: Any, reads: bool = False) -> int:
        return self.stage.call(self.client, CODEC.encode(name, arguments), reads)

    def end(self, name: str, handle: int) -> Any:
        result = self.stage.results[handle]
        assert isinstance(result, bytes), result
        return CODEC.decode(name, result)

    def call(self, name: str, *arguments: Any, reads: bool = False) -> Any:
        handle = self.begin(name, *arguments, reads=reads)
        self.stage.run(300 * MS)
        return self.end(name, handle)


@pytest.mark.parametrize("name", EVERY)
def test_a_query_needs_no_log_entry_and_takes_one_round_trip(name: str) -> None:
    cluster = Cluster(name)
    before = cluster.last
    handle = cluster.begin("read", reads=True)
    assert cluster.stage.deliver(Query) == len(cluster.replicas)
    cluster.stage.deliver(QueryReply)
    assert cluster.end("read", handle) == 1
    assert cluster.last == before


@pytest.mark.parametrize("name", EVERY)
def test_a_write_sent_as_a_query_takes_effect_once_through_the_log(name: str) -> None:
    cluster = Cluster(name)
    assert cluster.call("add", 5, reads=True) == 6
    assert cluster.call("read", reads=True) == 6


@pytest.mark.parametrize("name", EVERY)
def test_a_query_that_depends_on_the_time_or_needs_randomness_goes_through_the_log(name: str) -> None:
    cluster = Cluster(name)
    before = cluster.last[0]
    assert cluster.call("age_ns", reads=True) >= 0
    assert cluster.call("drawn", reads=True) > 0
    assert cluster.last[0] > before + 1


def test_a_host_can_see_which_query_runs() -> None:
    """So it can interrupt one that does not end."""
    cluster = Cluster("adaptive")
    replica, seen = cluster.replicas[0], list[tuple[bytes, ...]]()
    execute, queries = replica.queries.query, replica.metrics()["queries"]

    def watched(operation: bytes) -> bytes | None:
        seen.append(tuple(replica.answering))
        return execute(operation)

    replica.queries.query = watched
    cluster.call("read", reads=True)
    assert (seen, replica.answering) == ([(CODEC.encode("read"),)], ())
    assert replica.metrics()["queries"] == queries + 1


def test_a_large_result_needs_no_log_entry() -> None:
    cluster = Cluster("adaptive")
    before = cluster.last
    assert len(cluster.call("text", 100, reads=True)) == 100
    assert cluster.last == before
    assert len(cluster.call("text", 5_000, reads=True)) == 5_000
    assert cluster.last == before


@pytest.mark.sampled
@pytest.mark.parametrize("name", REPLICATED)
@pytest.mark.parametrize("lagging", [0, 1, 2])
def test_a_replica_that_lacks_a_completed_operation_answers_nobody_alone(name: str, lagging: int) -> None:
    cluster = Cluster(name)
    stage = cluster.stage

    def reaches(flight: InFlight) -> bool:
        return flight.destination != lagging

    handle = cluster.begin("add", 5)
    stage.run(500 * MS, reaches)
    assert cluster.end("add", handle) == 6
    read = cluster.begin("read", reads=True)
    stage.deliver(Query)
    for reply in stage.waiting(QueryReply, source=lagging):
        stage.deliver_one(reply)
    assert read not in stage.results
    stage.run(300 * MS)
    assert cluster.end("read", read) == 6


def test_equal_replies_of_a_majority_are_not_enough_where_replicas_order_by_arrival() -> None:
    """Two replicas have an operation that has not completed, and may yet be replaced."""
    for name in ("adaptive", "speculative", "fastpaxos"):
        cluster = Cluster(name)
        stage = cluster.stage
        cluster.begin("add", 5)
        stage.lose(Request, to=0)
        stage.deliver(Request)
        read = cluster.begin("read", reads=True)
        stage.deliver(Query)
        stage.deliver(QueryReply, source=1)
        stage.deliver(QueryReply, source=2)
        assert read not in stage.results, name


@pytest.mark.parametrize("name", ["adaptive", "speculative", "fastpaxos"])
def test_equal_results_of_different_logs_do_not_count(name: str) -> None:
    """Each of two operations has the same effect, and is in the log of some replicas. Neither has completed."""
    cluster = Cluster(name)
    stage, other = cluster.stage, cluster.stage.client()
    handle = stage.call(other, CODEC.encode("add", (0,)))
    stage.run(300 * MS)
    assert cluster.end("add", handle) == 1
    cluster.begin("add", 5)
    stage.deliver(Request, to=0)
    stage.lose(Request)
    stage.call(other, CODEC.encode("add", (5,)))
    stage.lose(Request, to=0)
    stage.deliver(Request)
    read = cluster.begin("read", reads=True)
    stage.deliver(Query)
    assert {reply.message.results for reply in stage.waiting(QueryReply)} == {(b"\x06",)}  # type: ignore[attr-defined]
    stage.deliver(QueryReply)
    assert read not in stage.results


def test_a_replica_that_is_down_costs_a_wait_and_not_a_reply() -> None:
    cluster = Cluster("speculative")
    cluster.stage.crash(2)
    handle = cluster.begin("read", reads=True)
    cluster.stage.run(5_000 * MS)
    assert cluster.end("read", handle) == 1
    before = cluster.client.metrics()["queries"]
    again = cluster.begin("read", reads=True)
    cluster.stage.run(5_000 * MS)
    assert cluster.end("read", again) == 1
    assert cluster.client.metrics()["queries"] == before


def test_differing_replies_lead_to_no_slow_path() -> None:
    cluster = Cluster("adaptive")
    stage = cluster.stage
    cluster.begin("add", 5)
    stage.deliver(Request, to=0)
    stage.deliver(Request, to=1)
    read = cluster.begin("read", reads=True)
    stage.deliver(Query)
    stage.deliver(QueryReply)
    stage.run(300 * MS)
    assert cluster.end("read", read) == 6
    assert [replica.metrics()["slow_path_activations"] for replica in cluster.replicas] == [0, 0, 0]


@pytest.mark.parametrize("name", ["adaptive", "fastpaxos"])
def test_a_superquorum_without_the_leader_completes_no_query(name: str) -> None:
    """The others may lack what the leader has completed with another quorum."""
    client = cast(SessionClient, Stage(protocol(name), 5, lambda: ServiceMachine(Clocked)).client())
    assert [client.completes_query(*votes) for votes in ((4, True), (4, False), (3, True))] == [True, False, False]


@pytest.mark.parametrize("answering", [(0, 1), (1, 2, 0)])
def test_the_leader_and_a_majority_complete_a_query_where_a_sequencer_orders(answering: tuple[int, ...]) -> None:
    """The others may have a request that the leader replaces by a no-op, and the leader may have been replaced itself."""
    cluster = Cluster("nopaxos")
    read = cluster.begin("read", reads=True)
    cluster.stage.deliver(Query)
    for replica in answering:
        assert read not in cluster.stage.results
        cluster.stage.deliver(QueryReply, source=replica)
    assert cluster.end("read", read) == 1


def test_queries_beyond_those_under_way_wait_for_them() -> None:
    stage = Stage(protocol("adaptive"), 3, lambda: ServiceMachine(Clocked), together=True)
    client = cast(SessionClient, stage.client())
    stage.call(client, CODEC.encode("add", (1,)))
    stage.run(100 * MS)
    handles = [stage.call(client, CODEC.encode("text", (100,)), reads=True) for _ in range(200)]
    sent = {cast(Query, flight.message).number: cast(Query, flight.message) for flight in stage.waiting(Query)}
    assert len(sent) == stage.config.limits.client_sessions
    stage.settle()
    assert {CODEC.decode("text", cast(bytes, stage.results[handle])) for handle in handles} == {"x" * 100}


def test_replies_to_a_query_that_make_no_sense_are_ignored() -> None:
    cluster = Cluster("adaptive")
    handle = cluster.stage.call(cluster.client, CODEC.encode("read", ()), reads=True)
    number = cast(Query, cluster.stage.waiting(Query)[0].message).number
    for source, results in ((0, ()), (3, (b"?",)), (1 << 20, (b"?",))):
        cluster.client.on_message(source, QueryReply(0, number, 1, bytes(16), results))
    cluster.stage.settle()
    assert CODEC.decode("read", cast(bytes, cluster.stage.results[handle])) == 1


def test_an_observer_is_told_after_which_position_a_query_was_answered() -> None:
    cluster = Cluster("adaptive")
    reported: list[tuple[int, bytes, int]] = []
    cluster.client.on_answered = lambda position, summary, calls: reported.append((position, summary, len(calls)))
    assert cluster.call("read", reads=True) == 1
    log = cluster.replicas[0].state.log
    assert reported == [(log.last, log.last_hash, 1)]


@pytest.mark.parametrize("is_first", [False, True])
def test_a_query_ends_though_nobody_answers(is_first: bool) -> None:
    """Also as an operation, which it has become meanwhile, and if the client has called nothing before."""
    cluster = Cluster("adaptive")
    if is_first:
        cluster.client = cast(SessionClient, cluster.stage.client())
    for index in range(3):
        cluster.stage.crash(index)
    handle = cluster.stage.call(cluster.client, CODEC.encode("read", ()), reads=True)
    cluster.stage.run(2 * cluster.stage.config.timeouts.ns("request_timeout"))
    assert isinstance(cluster.stage.results[handle], ClusterUnavailable)


def test_a_client_that_could_open_no_session_opens_one_later() -> None:
    stage = Stage(protocol("adaptive"), 3, lambda: ServiceMachine(Clocked))
    client = stage.client()
    handle = stage.call(client, CODEC.encode("add", (1,)))
    stage.run(2 * stage.config.timeouts.ns("request_timeout"), lambda flight: flight.source < 3)
    assert isinstance(stage.results[handle], ClusterUnavailable)
    handle = stage.call(client, CODEC.encode("add", (1,)))
    stage.run(100 * MS)
    assert CODEC.decode("add", cast(bytes, stage.results[handle])) == 1


@pytest.mark.thorough
def test_a_reader_keeps_its_session() -> None:
    cluster = Cluster("adaptive")
    before = cluster.last[0]
    for _ in range(1_001):
        handle = cluster.begin("read", reads=True)
        cluster.stage.settle()
        assert cluster.end("read", handle) == 1
    assert cluster.last[0] == before + 1
