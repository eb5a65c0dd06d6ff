"""A query with a large result needs no log entry: a quorum agrees on a reference, and the giver sends the result unasked."""

import msgspec
import pytest
from acting import MS

from stretto import Cell, ResultTooLarge, Service, operation, query
from stretto.catalog import protocol
from stretto.core.config import Limits
from stretto.core.early_send import take_early
from stretto.core.memory import MemoryBudget
from stretto.core.node import Ended
from stretto.core.results import REFERENCE_BYTES, is_reference, reference_to
from stretto.replication.clients.query_client import QueryCalls
from stretto.replication.messages import NO_GIVER, GetResult, Heartbeat, Query, QueryReply, Request, ResultReply
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing.stage import Stage

PROTOCOLS = ["adaptive", "speculative", "multipaxos", "multipaxos-batched", "fastpaxos", "nopaxos", "unreplicated"]


class Pages(Service):
    def __init__(self) -> None:
        self.letter = Cell[bytes](b"a")

    @operation
    def write(self, letter: bytes) -> None:
        self.letter.value = letter

    @query
    def page(self, size: int) -> bytes:
        return self.letter.value * size


CODEC = ServiceCodec(Pages)


class Cluster(Stage):
    """A writer and a reader, which have sessions. The reader's giver is replica 2, if there is one."""

    def __init__(self, name="adaptive", **limits):
        n = 1 if name == "unreplicated" else 3
        super().__init__(protocol(name), n, lambda: ServiceMachine(Pages), limits=Limits(max_datagram_bytes=1_472, **limits))
        self.run(100 * MS)
        self.writer, self.reader = self.client(), self.client()
        for client in (self.writer, self.reader):
            self.call(client, CODEC.encode("write", (b"a",)))
            self.run(100 * MS)
        self.reader._fetcher.prefer(n - 1)
        self.entries = self.replicas[0].state.log.last

    def read(self, size):
        return self.call(self.reader, CODEC.encode("page", (size,)), reads=True)

    def page(self, handle):
        return CODEC.decode("page", self.results[handle])

    def reply_to(self, *sizes, giver=2):
        """Replica 2's results for a query of pages with these sizes."""
        self.replicas[2].on_message(self.reader.port.address, Query(1, tuple(CODEC.encode("page", (size,)) for size in sizes), 0, giver))
        return self.waiting(QueryReply)[-1].message.results

    @property
    def new_entries(self):
        return self.replicas[0].state.log.last - self.entries


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
@pytest.mark.parametrize("order", [(QueryReply, ResultReply), (ResultReply, QueryReply)], ids=["quorum first", "result first"])
def test_a_large_read_takes_one_round_trip_and_its_bytes_travel_once(name, order):
    cluster = Cluster(name)
    read = cluster.read(50_000)
    cluster.deliver(Query)
    assert len(cluster.waiting(ResultReply)) == 1
    for kind in order:
        assert read not in cluster.results
        cluster.deliver(kind)
    assert cluster.page(read) == b"a" * 50_000
    assert not cluster.waiting(GetResult, Request)
    assert cluster.reader.is_idle


def test_equal_results_of_two_queries_are_different_messages():
    """A stream drops a message while an equal one is unacknowledged, which can last 40 ms."""
    cluster, sent = Cluster(), []
    for _ in range(2):
        cluster.read(4_000)
        cluster.deliver(Query)
        sent += [flight.message for flight in cluster.waiting(ResultReply)]
        cluster.settle()
    assert sent[0].result == sent[1].result
    assert sent[0] != sent[1]


def test_another_replica_sends_the_result_if_the_giver_has_died_and_is_the_next_giver():
    cluster = Cluster()
    read = cluster.read(4_000)
    cluster.deliver(Query)
    cluster.lose(ResultReply)
    cluster.deliver(QueryReply)
    cluster.crash(2)
    cluster.run(30 * MS)
    assert (cluster.page(read), cluster.new_entries) == (b"a" * 4_000, 0)
    cluster.read(4_000)
    assert {flight.message.giver for flight in cluster.waiting(Query)} == {0}


@pytest.mark.parametrize("replies", [(2, 0, 1), (0, 1, 2)], ids=["giver first", "giver last"])
def test_the_result_of_a_giver_with_another_state_is_not_returned_and_not_waited_for(replies):
    cluster = Cluster()
    cluster.call(cluster.writer, CODEC.encode("write", (b"b",)))
    cluster.deliver(Request, to=0)
    cluster.deliver(Request, to=1)
    cluster.replicas[0].hasten()
    cluster.deliver(Heartbeat, to=1)
    cluster.lose()
    read = cluster.read(4_000)
    cluster.deliver(Query)
    cluster.deliver(ResultReply)
    for replica in replies:
        cluster.deliver(QueryReply, source=replica)
    assert cluster.deliver(GetResult) == 1
    cluster.deliver(ResultReply)
    assert cluster.page(read) == b"b" * 4_000


@pytest.mark.parametrize("order", [(QueryReply, ResultReply), (ResultReply, QueryReply)], ids=["quorum first", "result first"])
def test_a_result_that_does_not_match_its_reference_is_not_returned(order):
    cluster = Cluster()
    read = cluster.read(4_000)
    cluster.deliver(Query)
    (flight,) = cluster.waiting(ResultReply)
    cluster.lose(ResultReply)
    damaged = msgspec.structs.replace(flight.message, result=flight.message.result.replace(b"aa", b"ab"))
    cluster.send(2, cluster.reader.port.address, damaged)
    for kind in order:
        cluster.deliver(kind)
    cluster.run(50 * MS)
    assert cluster.page(read) == b"a" * 4_000


def test_a_read_whose_result_every_replica_has_dropped_becomes_an_operation():
    cluster = Cluster()
    read = cluster.read(4_000)
    cluster.deliver(Query)
    cluster.lose(ResultReply)
    for replica in cluster.replicas:
        replica.results.expire()
        replica.on_timer("expire")
        assert replica.results.held_bytes == 0
    cluster.run(100 * MS)
    assert (cluster.page(read), cluster.new_entries) == (b"a" * 4_000, 1)


@pytest.mark.parametrize("size", [1_200, 5_000])
def test_a_query_obeys_max_result_bytes(size):
    cluster = Cluster(max_result_bytes=1_100)
    reads = []
    for _ in range(2):  # the second one takes the compiled shortcut
        reads.append(cluster.read(size))
        cluster.deliver(Query)
        cluster.deliver(QueryReply)
    cluster.run(100 * MS)
    for read in reads:
        with pytest.raises(ResultTooLarge):
            cluster.page(read)


def test_only_the_results_that_do_not_fit_become_references():
    results = Cluster().reply_to(1_000, 1_000, 10, 100, 5_000)
    assert list(map(is_reference, results)) == [False, True, False, False, True]


def test_the_references_of_one_query_stand_for_a_mebibyte_at_most():
    assert [result is None for result in Cluster().reply_to(500_000, 500_001, 500_002)] == [False, False, True]


def test_a_reply_with_many_references_fits_a_datagram():
    cluster = Cluster()
    results = cluster.reply_to(*range(2_000, 2_064))
    assert len(msgspec.msgpack.encode(cluster.waiting(QueryReply)[-1].message)) < 1_472
    assert len(cluster.waiting(ResultReply)) == 64 - results.count(None) > 32


@pytest.mark.parametrize("giver", [NO_GIVER, 0, 7])
def test_a_replica_that_is_not_the_giver_sends_no_result(giver):
    cluster = Cluster()
    assert is_reference(*cluster.reply_to(4_000, giver=giver))
    assert not cluster.waiting(ResultReply)


@pytest.mark.parametrize("reads_first", [False, True])
def test_results_of_queries_stay_within_the_memory_budget_and_displace_no_others(monkeypatch, reads_first):
    cluster = Cluster()
    monkeypatch.setattr(MemoryBudget, "retention_bytes", 100_000)
    results = cluster.replicas[2].results
    kept = {reference_to(result, number > 0): result for number in range(9) for result in [bytes([number]) * 10_000]}
    if reads_first:
        cluster.reply_to(*range(4_000, 4_040))
    for reference, result in kept.items():
        results.keep(reference, result)
    cluster.reply_to(*range(4_000, 4_040))
    assert 90_000 < results.held_bytes <= 100_000
    cluster.lose()
    for reference in kept:
        results.on_get_result(cluster.reader.port.address, GetResult(reference))
    assert [flight.message.result for flight in cluster.waiting(ResultReply)] == list(kept.values())


def test_a_client_that_is_behind_with_fetching_names_no_giver():
    cluster = Cluster()
    for number in range(6):
        cluster.read(1_000_000 + number)
        givers = {flight.message.giver for flight in cluster.waiting(Query)}
        cluster.deliver(Query)
        cluster.deliver(QueryReply)
    assert givers == {NO_GIVER}
    cluster.settle()
    assert (cluster.reader.is_idle, cluster.new_entries) == (True, 0)


def test_a_result_of_the_size_of_a_reference_is_no_reference():
    cluster = Cluster()
    read = cluster.read(REFERENCE_BYTES - 2)
    cluster.settle()
    assert (len(cluster.results[read]), cluster.new_entries) == (REFERENCE_BYTES, 0)


def test_a_large_result_waits_for_no_sync_whether_it_is_given_or_fetched():
    cluster = Cluster()
    (reference,) = cluster.reply_to(4_000)
    (flight,) = cluster.waiting(ResultReply)
    assert take_early({flight.destination: [flight.message]}, ())
    assert cluster.replicas[2].joins_sync(GetResult(reference))


def reading_in_parts(monkeypatch, **limits):
    monkeypatch.setattr(QueryCalls, "_whole_bytes", lambda _: 5_500)
    return Cluster(**limits)


@pytest.mark.parametrize(("size", "given"), [(4_000, 0), (6_000, 1)])
@pytest.mark.parametrize("method", ["call", "call_now"])
def test_a_lone_caller_gets_a_few_kilobytes_whole(monkeypatch, size, given, method):
    cluster, results = reading_in_parts(monkeypatch), []
    getattr(cluster.reader, method)(CODEC.encode("page", (size,)), results.append, None, 0, True)
    cluster._end_burst(cluster.reader.port.address)
    cluster.deliver(Query)
    assert len(cluster.waiting(ResultReply)) == given
    cluster.settle()
    assert ([CODEC.decode("page", result) for result in results], cluster.new_entries) == ([b"a" * size], 0)


def test_a_concurrent_read_asks_for_no_whole_result(monkeypatch):
    cluster = reading_in_parts(monkeypatch)
    cluster.read(4_000), cluster.read(4_001)
    assert [flight.message.whole_bytes for flight in cluster.waiting(Query, to=0)] == [5_500, 0]


def test_a_whole_result_obeys_max_result_bytes(monkeypatch):
    cluster = reading_in_parts(monkeypatch, max_result_bytes=2_000)
    read = cluster.read(4_000)
    cluster.run(100 * MS)
    with pytest.raises(ResultTooLarge):
        cluster.page(read)


def test_a_read_that_waits_for_a_dead_leader_is_repeated_when_the_new_view_is_announced():
    cluster = Cluster()
    read = cluster.read(10)
    cluster.lose()
    cluster.crash(0)
    for follower in 1, 2:
        cluster.send(0, follower, Ended())
    cluster.run(5 * MS)
    assert cluster.page(read) == b"a" * 10
