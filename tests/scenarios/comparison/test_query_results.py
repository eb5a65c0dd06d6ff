"""A query whose results differ between replicas fails by itself. No replica stops, and no data counts as different."""

from functools import partial
from itertools import count

import pytest
from msgspec.structs import replace

from stretto import Cell, OperationFailed, Service, catalog, operation, query
from stretto.core.cluster_version import Since
from stretto.core.config import Limits
from stretto.core.results import FEW, LARGE
from stretto.core.state_machine import encode
from stretto.replication.messages import QueryResults
from stretto.replication.rsm.query_results import NOT_KEPT
from stretto.replication.rsm.state import ReplicatedState
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import Stage
from support.books import give_keys

MS = 1_000_000
PROTOCOLS = ["adaptive", "speculative", "multipaxos", "multipaxos-batched", "fastpaxos", "nopaxos"]


class Library:
    """What it returns differs between processes, and no scan of the service shows that."""

    def __init__(self):
        self.value = 0


LIBRARY = Library()


class Shop(Service):
    def __init__(self) -> None:
        self.sold = Cell[int](0)

    @operation
    def sell(self) -> int:
        self.sold.value += 1
        return self.sold.value

    @operation
    def receipt(self) -> str:
        return "r" * 900

    @query
    def total(self) -> int:
        return self.sold.value

    @query
    def age(self) -> int:
        return LIBRARY.value

    @query
    def report(self) -> str:
        return "x" * LIBRARY.value


CODEC = ServiceCodec(Shop)


class Process(ServiceMachine):
    """The service in a process whose library returns this value."""

    def __init__(self, value):
        super().__init__(Shop)
        self.value = value

    def execute(self, operation, time_ns, entropy):
        LIBRARY.value = self.value
        return super().execute(operation, time_ns, entropy)


class World(Stage):
    def __init__(self, protocol="adaptive", values=(1, 2, 3), **options):
        values = iter(values)
        super().__init__(catalog.protocol(protocol), 3, lambda: Process(next(values)), together=True, durable=True, **options)
        self.run(100 * MS)
        self.caller = self.client()
        assert self.outcomes("sell") == [1]

    def send_calls(self, *methods, reads=False, order=0):
        """Make these calls in one request."""
        handles = [next(HANDLES) for _ in methods]
        for method, handle in zip(methods, handles, strict=True):
            self.caller.call(CODEC.encode(method), partial(self.results.__setitem__, handle), order=order, reads=reads)
        return dict(zip(handles, methods, strict=True))

    def outcomes(self, *methods, reads=False):
        return self.await_calls(self.send_calls(*methods, reads=reads))

    def await_calls(self, calls, within_ms=400):
        for _ in range(within_ms // 10):
            if calls.keys() <= self.results.keys():
                return [self._outcome(method, self.results[handle]) for handle, method in calls.items()]
            self.run(10 * MS)
        raise TimeoutError

    def _outcome(self, method, result):
        try:
            return CODEC.decode(method, result)
        except OperationFailed as error:
            return error

    def assert_healthy(self):
        self.run(200 * MS)
        for index in self.nodes.keys() & range(3):
            metrics = self.replicas[index].metrics()
            assert (metrics["differing"], metrics["undecided"], metrics["unequal"]) == ([], None, [])
        assert not [port.stopped for port in self.ports.values() if port.stopped and port.address in self.nodes]
        assert "outcomes differ" not in [event for _, event, _ in self.reports]


HANDLES = count(1_000)


@pytest.fixture(autouse=True)
def newest_cluster_version(monkeypatch):
    give_keys(monkeypatch)


@pytest.mark.sampled
@pytest.mark.parametrize("reads", [True, False])
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_query_with_different_results_fails_and_the_next_call_completes(protocol, reads):
    world = World(protocol)
    [error] = world.outcomes("age", reads=reads)
    assert "the query age gave different results at the replicas" in str(error)
    assert "self.now_ns" in str(error)
    assert world.outcomes("sell") == [2]
    world.assert_healthy()
    assert {details["method"] for _, event, details in world.reports if event == "query results differ"} == {"age"}


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_the_other_calls_of_a_request_keep_their_results(protocol):
    world = World(protocol)
    sold, error, total, sold_next = world.outcomes("sell", "age", "total", "sell")
    assert (sold, type(error), total, sold_next) == (2, OperationFailed, 2, 3)
    state = world.replicas[0].state
    assert len(state.log.entry_at(state.log.last).operations) == 4
    world.assert_healthy()


@pytest.mark.sampled
@pytest.mark.parametrize("values", [(9, 7, 7), (7, 7, 9)])
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_caller_gets_the_majoritys_result_and_the_minority_keeps_running(protocol, values):
    world = World(protocol, values)
    assert world.outcomes("age") == [7]
    world.assert_healthy()
    assert world.nodes.keys() >= {0, 1, 2}


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_two_replicas_decide_while_the_third_is_down(protocol):
    world = World(protocol)
    world.crash(2)
    world.run(1_000 * MS)
    error, total = world.outcomes("age", "total")
    assert (type(error), total) == (OperationFailed, 1)


def test_a_final_reply_waits_for_a_peers_results_and_asks_again():
    world = World("multipaxos")
    calls = world.send_calls("total")
    world.run(200 * MS, keep=lambda flight: type(flight.message) is not QueryResults)
    assert not calls.keys() & world.results.keys()
    assert world.await_calls(calls) == [1]


def test_the_size_of_a_querys_result_does_not_decide_how_other_results_are_logged():
    """A request's results become references if they are too large together. Here only some replicas would pass that limit."""
    world = World("multipaxos", (1, LARGE // 2, LARGE - 10))
    state = world.replicas[0].state
    last = state.log.entry_at(state.log.last)
    operations = (*[CODEC.encode("receipt")] * (FEW + 2), CODEC.encode("report"))
    world.send(last.client, 0, replace(last, number=last.number + 1, operations=operations))
    world.assert_healthy()
    assert state.log.entry_at(state.agreed).operations == operations


def test_the_shortcut_leaves_a_query_out_of_the_outcome(monkeypatch):
    pytest.importorskip("stretto.replication._shortcut")
    world, taken = World(), []
    take_queries = ReplicatedState.take_queries
    monkeypatch.setattr(ReplicatedState, "take_queries", lambda state: taken.append(take_queries(state)))
    for _ in range(2):  # the third request in a row takes the shortcut
        world.send_calls("sell")
        world.run(0)
    assert [type(error) for error in world.outcomes("age")] == [OperationFailed]
    assert len(taken) == 3
    world.assert_healthy()


def test_checkpoints_are_equal_and_all_replicas_restart():
    world = World(values=range(1, 7), limits=Limits(checkpoint_operations=4))
    for _ in range(6):
        world.outcomes("age")
    world.assert_healthy()
    assert len({tuple(chunk.data for chunk in replica.state.pieces()) for replica in world.replicas}) == 1
    for index in range(3):
        world.crash(index)
    for index in range(3):
        world.restart(index)
    world.run(1_000 * MS)
    assert world.outcomes("sell") == [2]
    world.assert_healthy()


@pytest.mark.parametrize("protocol", ["adaptive", "multipaxos"])
@pytest.mark.parametrize("end", ["stop", "crash after a checkpoint"])
def test_a_pipelines_query_keeps_its_result_over_a_restart_of_all_replicas(protocol, end):
    """It cannot be repeated, since the pipeline's later calls have changed what it read."""
    world = World(protocol, values=range(6))
    calls = world.send_calls("total", "sell", order=1)
    world.run(400 * MS, lambda flight: flight.destination < 3)
    for index, replica in enumerate(world.replicas):
        if end == "crash after a checkpoint":
            replica.reader.compact_now()
        world.crash(index)
        if end == "stop":
            world.ports[index].records = list(replica.final_records())
    world.lose()
    for index in range(3):
        world.restart(index)
    world.run(2_000 * MS)
    assert [world.results[handle] for handle in calls] == [encode(1), encode(2)]
    world.assert_healthy()


def test_a_replica_with_the_request_only_in_a_checkpoint_answers_with_its_peers_result():
    world = World("multipaxos")
    assert world.outcomes("total") == [1]
    world.run(100 * MS)
    replica = world.replicas[1]
    state = replica.state
    request = state.log.entry_at(state.log.last)
    state.request_checkpoint(state.committed)
    state.sessions.restore(state.replayed(Process(2)).sessions.image())
    assert state.sessions.records[request.session].results == (NOT_KEPT,)
    world.send(request.client, 1, request)
    replies = []
    world.settle(lambda flight: flight.destination != request.client or replies.append(flight.message.results))
    assert replies == [world.replicas[0].state.sessions.records[request.session].results]


def test_before_the_cluster_version_the_outcome_covers_a_query(monkeypatch):
    give_keys(monkeypatch, Since.UNCOMPARED_QUERIES - 1)
    world = World()
    with pytest.raises(TimeoutError):
        world.outcomes("age")
    assert len({replica.state.outcome_at(replica.state.log.last) for replica in world.replicas}) == 3
