"""Bugs in queries, which are served without a log entry."""

from __future__ import annotations

from stretto.lab.mutants.hunters import scenario, steady, swarm
from stretto.lab.mutants.mutant import Mutant

_CALLS = "stretto.replication.clients.query_client"

_READS = ("--replicas", "3", "--operations-per-run", "100", "--durability", "memory", "--set", "queries=0.5", "--set", "keys=1")
_FAULTS = ("--faults", "loss,reordering,partition,one_way_partition,pause,slow")

MUTANTS = (
    Mutant(
        "query-answered-by-one",
        "A query completes with a quorum of equal replies, not with the first",
        _CALLS,
        "votes = countOf(replies.values(), reply)",
        "votes = self._n",
        swarm("--protocol", "multipaxos", *_READS, *_FAULTS),
    ),
    Mutant(
        "query-without-the-leader",
        "A query in a log that is ordered by arrival needs a superquorum with the leader",
        "stretto.protocols.adaptive.client",
        "return has_leader and votes >= self._quorums.superquorum",
        "return votes >= self._quorums.majority",
        swarm("--protocol", "adaptive", *_READS, *_FAULTS),
    ),
    Mutant(
        "query-matched-too-early",
        "A reply to a query is matched only if the replica's whole log is",
        "stretto.replication.reads.queries",
        "self.matched() >= log.last",
        "True",
        scenario("test_matched_queries.py::test_a_query_does_not_show_unmatched_entries_that_a_failover_reorders"),
    ),
    Mutant(
        "query-unmatched-reply-counted",
        "A majority completes a query only with matched replies",
        _CALLS,
        "countOf(matched.values(), reply)",
        "votes",
        swarm("--protocol", "adaptive", *_READS, *_FAULTS),
    ),
    Mutant(
        "query-matched-by-a-minority",
        "Matched replies complete a query only if they are a majority",
        _CALLS,
        "majority = self._n // 2 + 1",
        "majority = self._n // 2",
        scenario("test_matched_queries.py::test_a_deposed_leader_and_its_minority_complete_no_query"),
    ),
    Mutant(
        "query-matched-without-the-leader",
        "The matched majority of a query includes the leader",
        _CALLS,
        "has_leader and countOf",
        "countOf",
        scenario("test_matched_queries.py::test_matched_followers_without_the_leader_complete_no_query"),
    ),
    Mutant(
        "query-matched-in-different-logs",
        "The matched replies to a query have the same log",
        _CALLS,
        "countOf(matched.values(), reply)",
        "sum(other.view == reply.view for other in matched.values())",
        scenario("test_matched_queries.py::test_matched_replies_of_different_logs_complete_no_query"),
    ),
    Mutant(
        "query-matched-in-different-views",
        "The matched replies to a query have the same view",
        _CALLS,
        "countOf(matched.values(), reply)",
        "sum(other.hash == reply.hash for other in matched.values())",
        scenario("test_matched_queries.py::test_matched_replies_of_different_views_complete_no_query"),
    ),
    Mutant(
        "query-relayed-by-the-leader-alone",
        "The leader's reply to a relayed query counts only with equal replies of f followers",
        _CALLS,
        "countOf(matched.values(), reply) >= majority",
        "(leader in sent.relayed or countOf(matched.values(), reply) >= majority)",
        steady("crash,loss", "queries=1", "writes_as_queries=false", protocol="adaptive", durability="disk", operations=200),
    ),
    Mutant(
        "query-matched-not-persisted",
        "The matched position behind a reply to a query survives a restart",
        "stretto.replication.leader.log_replication",
        "self.port.persist(Matched(position))",
        "pass",
        scenario("test_matched_queries.py::test_the_result_of_a_query_survives_a_restart_and_a_failover"),
    ),
    Mutant(
        "query-of-another-life-answered",
        "A client that knows an earlier cluster gets no reply to a query",
        "stretto.replication.reads.queries",
        "if message.life in (0, cluster_tag) and",
        "if",
        scenario("test_recreated_cluster.py::test_a_client_that_reads_again_in_another_cluster_is_told"),
    ),
)
