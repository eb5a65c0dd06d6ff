"""On disks, settled replies complete a query whatever their positions: a majority of them, or the leader's with f equal ones."""

from functools import partial

import pytest
from acting import MS
from msgspec.structs import replace

from stretto.apps.kv import KeyValueStore
from stretto.catalog import protocol
from stretto.protocols.adaptive.messages import Relay
from stretto.protocols.adaptive.path_choice import PathChoice
from stretto.replication.messages import Query, QueryReply, Request
from stretto.replication.reads.quick_methods import SLOW_QUERY_NS, QuickMethods
from stretto.services.codec import ServiceCodec
from stretto.services.service import newest
from stretto.testing.stage import Stage

CODEC = ServiceCodec(KeyValueStore)
GET, PUT = CODEC.encode("get", (b"x",)), CODEC.encode("put", (b"x", b"1"))


class Cluster(Stage):
    """A store in which x is 0, and three clients with sessions."""

    def __init__(self, n=3, durable=True):
        super().__init__(protocol("adaptive"), n, partial(newest, KeyValueStore), durable=durable)
        self.first, self.second, self.reader = clients = [self.client() for _ in range(3)]
        for client in clients:
            self.put(client, b"x", b"0")
            self.run(50 * MS)

    def put(self, client, key, value):
        return self.call(client, CODEC.encode("put", (key, value)))

    def abandon(self, client, key, value, replicas):
        """A write that only these replicas get, and whose client crashes."""
        self.put(client, key, value)
        for replica in replicas:
            self.deliver(Request, to=replica)
        self.lose()
        self.crash(client.port.address)

    def ask(self, replicas):
        """Let only these replicas get a query for x. Their replies stay in flight."""
        handle = self.call(self.reader, GET, reads=True)
        for replica in replicas:
            self.deliver(Query, to=replica)
        self.lose(Query)
        return handle

    def read(self, replicas):
        """The value of x; None if the replies of these replicas do not complete the query."""
        handle = self.ask(replicas)
        self.deliver(QueryReply)
        return CODEC.decode("get", self.results[handle]) if handle in self.results else None


@pytest.mark.parametrize("n", [3, 5])
@pytest.mark.parametrize("first", [0, 1])
def test_a_write_of_another_key_holds_up_no_read(n, first):
    cluster = Cluster(n)
    cluster.abandon(cluster.first, b"y", b"1", [first])
    assert cluster.read(range(first, first + n // 2 + 1)) == b"0"


@pytest.mark.parametrize("n", [3, 5])
def test_a_minority_of_settled_replies_completes_no_query(n):
    assert Cluster(n).read(range(n // 2)) is None


@pytest.mark.parametrize("n", [3, 5])
def test_followers_do_not_show_an_uncommitted_write_that_the_leader_lacks(n):
    cluster, followers = Cluster(n), range(1, n // 2 + 2)
    cluster.abandon(cluster.first, b"x", b"1", followers)
    assert cluster.read(followers) is None


@pytest.mark.parametrize("n", [3, 5])
def test_equal_results_do_not_hide_a_completed_write(n):
    """x goes to 1 by a completed write, and back to 0 by one that dies with the leader. The followers that lag have the first 0."""
    cluster, lagging = Cluster(n), range(n // 2 + 1, n)
    write = cluster.put(cluster.first, b"x", b"1")
    while write not in cluster.results:
        cluster.run(MS, keep=lambda flight: flight.destination not in lagging)
    cluster.abandon(cluster.first, b"x", b"0", [0])
    assert cluster.read([0, *lagging]) is None


def test_the_leaders_settled_reply_completes_a_query_with_an_unsettled_equal_one():
    cluster = Cluster()
    cluster.abandon(cluster.first, b"x", b"0", [1])
    handle = cluster.ask([0, 1])
    assert [flight.message.settled for flight in cluster.waiting(QueryReply)] == [True, False]
    cluster.deliver(QueryReply)
    assert handle in cluster.results


@pytest.mark.parametrize("change", [{"view": 3}, {"results": (b"other",)}])
def test_settled_replies_must_agree(change):
    cluster = Cluster()
    handle = cluster.ask([1, 2])
    one, other = (flight.message for flight in cluster.waiting(QueryReply))
    cluster.reader.on_message(1, one)
    cluster.reader.on_message(2, replace(other, **change))
    assert handle not in cluster.results


def test_a_second_reply_of_a_replica_is_settled_only_by_its_own_flag():
    """After a relay, a follower replies again, perhaps with the result of an uncommitted write."""
    cluster = Cluster()
    handle = cluster.ask([1, 2])
    one, other = (flight.message for flight in cluster.waiting(QueryReply))
    cluster.reader.on_message(1, replace(one, results=(b"earlier",)))
    cluster.reader.on_message(1, replace(one, position=one.position + 1, settled=False, matched=False, relayed=True))
    cluster.reader.on_message(2, other)
    assert handle not in cluster.results


def test_a_write_that_replaces_a_rolled_back_one_is_noticed():
    cluster = Cluster()
    cluster.abandon(cluster.first, b"y", b"1", [1])
    assert cluster.read([0, 1]) == b"0"
    cluster.put(cluster.second, b"x", b"1")
    state = cluster.replicas[1].state
    state.adopt(state.committed, [cluster.waiting(Request)[0].message])
    cluster.replicas[1].shortcut.preconditions = None
    cluster.ask([1])
    assert [flight.message.settled for flight in cluster.waiting(QueryReply)] == [False]


def is_settled(cluster, query):
    cluster.replicas[0].on_message(cluster.reader.port.address, query)
    return cluster.waiting(QueryReply)[-1].message.settled


def test_no_reply_is_settled_in_memory_on_a_fast_disk_or_by_a_single_replica():
    slow, fast, query = Cluster(), Cluster(), Query(1, (GET,))
    slow.ports[0].sync_ns, fast.ports[0].sync_ns = 2 * MS, MS // 4
    assert [is_settled(each, query) for each in (slow, fast, Cluster(durable=False), Cluster(1))] == [True, False, False, False]


def test_a_probe_neither_joins_a_sync_nor_leaves_before_it():
    """If it overtook its query, the client would take that for lost, and send it again as an operation."""
    cluster, probe = Cluster(), Query(1, ())
    assert not cluster.replicas[0].joins_sync(probe)
    assert not is_settled(cluster, probe)


def test_the_leader_does_not_relay_a_settled_query(monkeypatch):
    monkeypatch.setattr(PathChoice, "relays_queries", True)
    cluster = Cluster()
    cluster.replicas[0].shortcut.preconditions = None
    cluster.replicas[0].slow_path.activate()
    cluster.abandon(cluster.first, b"y", b"1", [0])
    for _ in range(3):  # the last ones take the shortcut
        assert is_settled(cluster, Query(1, (GET,), cluster.reader.cluster_tag))
    assert not cluster.waiting(Relay, to=1)


def test_a_query_joins_a_sync_once_its_method_has_been_quick():
    cluster, query = Cluster(), Query(1, (GET,))
    leader = cluster.replicas[0]
    assert not leader.joins_sync(query)
    leader.on_message(cluster.reader.port.address, query)
    assert leader.joins_sync(query)


def test_a_method_is_quick_only_while_its_last_query_was():
    methods, verdicts = QuickMethods(), []
    for took_ns in (0, SLOW_QUERY_NS + 1, SLOW_QUERY_NS + 1, 0):
        methods.has_all([GET])
        methods.note([PUT], 0)
        methods.note([GET], took_ns)
        verdicts.append(methods.has_all([GET]))
    assert verdicts == [True, False, False, True]
