"""A majority of equal, matched replies that includes the leader's completes a query of the adaptive protocol, and nothing less does."""

from __future__ import annotations

import pytest
from acting import MS

from stretto.catalog import protocol
from stretto.replication.messages import Heartbeat, Query, QueryReply, Request
from stretto.testing.stage import Stage


class Text:
    """An operation appends itself to the text, and returns the text. The empty operation is a query."""

    def __init__(self):
        self.text = b""

    def execute(self, operation, time_ns, entropy):
        before = self.text
        self.text += operation
        return self.text, (before,)

    def query(self, operation):
        return None if operation else self.text

    def undo(self, undo):
        (self.text,) = undo

    def snapshot(self):
        return self.text

    def restore(self, snapshot):
        self.text = snapshot


class Cluster(Stage):
    """An empty text, and three clients with sessions."""

    def __init__(self, n=3, name="adaptive", durable=False):
        super().__init__(protocol(name), n, Text, durable=durable)
        self.first, self.second, self.reader = clients = [self.client() for _ in range(3)]
        for client in clients:
            self.call(client, b"")
            self.run(50 * MS)

    def deliver_only(self, kind, replicas):
        for replica in replicas:
            self.deliver(kind, to=replica)
        self.lose(kind)

    def write(self, client, letter, replicas):
        self.call(client, letter)
        self.deliver_only(Request, replicas)

    def match(self, followers):
        """Let these followers match the leader's log. Their acknowledgements are lost, so nothing is committed."""
        self.replicas[0].hasten()
        self.deliver_only(Heartbeat, followers)
        self.lose()

    def read(self, replicas):
        """The result of a query that only these replicas get; None if it does not complete."""
        handle = self.call(self.reader, b"", reads=True)
        assert self.waiting(Query)
        self.deliver_only(Query, replicas)
        self.deliver(QueryReply)
        return self.results.get(handle)

    def text_after_failover(self):
        self.lose()
        self.crash(0)
        self.run(300 * MS)
        return self.read(range(1, self.config.n))


def with_competing_writes(durable=False):
    """The leader and replica 2 have "a". Replica 1 has "b", and puts it first when it leads, unless "a" is matched."""
    cluster = Cluster(durable=durable)
    cluster.write(cluster.first, b"a", (0, 2))
    cluster.write(cluster.second, b"b", (1,))
    return cluster


@pytest.mark.parametrize("n", [3, 5])
def test_a_matched_majority_completes_a_query(n):
    cluster = Cluster(n)
    cluster.write(cluster.first, b"a", range(n))
    cluster.match(range(1, n))
    assert cluster.read(range(n // 2 + 1)) == b"a"


def test_a_query_does_not_show_unmatched_entries_that_a_failover_reorders():
    cluster = with_competing_writes()
    assert (cluster.read((0, 2)), cluster.text_after_failover()) == (None, b"ba")


def test_the_result_of_a_query_survives_a_restart_and_a_failover():
    cluster = with_competing_writes(durable=True)
    cluster.match([2])
    assert cluster.read((0, 2)) == b"a"
    cluster.crash(2)
    cluster.restart(2)
    assert cluster.text_after_failover() == b"ab"


def test_matched_replies_of_different_logs_complete_no_query():
    cluster = Cluster()
    cluster.write(cluster.first, b"a", (0,))
    assert cluster.read((1, 0)) is None


@pytest.mark.parametrize("n", [3, 5])
def test_a_deposed_leader_and_its_minority_complete_no_query(n):
    cluster, minority = Cluster(n), range(n // 2)
    write = cluster.call(cluster.first, b"a")
    cluster.run(600 * MS, lambda flight: (flight.source in minority) == (flight.destination in minority))
    assert cluster.results[write] == b"a"
    assert cluster.read(minority) is None


def test_matched_followers_without_the_leader_complete_no_query():
    assert Cluster().read((1, 2)) is None


def test_matched_replies_of_different_views_complete_no_query():
    cluster = Cluster()
    cluster.run(300 * MS, lambda flight: 0 not in (flight.source, flight.destination))
    assert [replica.view for replica in cluster.replicas] == [0, 1, 1]
    assert cluster.read((2, 0)) is None


def test_speculative_paxos_still_needs_a_superquorum():
    assert Cluster(name="speculative").read((0, 1)) is None


def test_a_query_that_collides_with_a_write_does_not_wait_for_slow_followers():
    cluster = Cluster(5)
    cluster.write(cluster.first, b"a", (0, 1))
    cluster.match([1])
    assert cluster.read((0, 1, 2)) is None
    assert cluster.waiting(Request)
