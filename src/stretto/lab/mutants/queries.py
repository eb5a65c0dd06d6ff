"""Bugs in queries, which are served without a log entry."""

from __future__ import annotations

from stretto.lab.mutants.hunters import scenario, swarm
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
        "query-of-another-life-answered",
        "A client that knows an earlier cluster gets no reply to a query",
        "stretto.replication.reads.queries",
        "if message.life in (0, life) and",
        "if",
        scenario("test_recreated_cluster.py::test_a_client_that_reads_again_in_another_cluster_is_told"),
    ),
)
