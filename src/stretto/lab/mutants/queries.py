"""Bugs in queries, which are served without a log entry."""

from __future__ import annotations

from stretto.lab.mutants.hunters import scenario, steady, swarm
from stretto.lab.mutants.mutant import Mutant

_QUORUMS = "stretto.replication.clients.query_quorums"

_READS = ("--replicas", "3", "--operations-per-run", "100", "--durability", "memory", "--set", "queries=0.5", "--set", "keys=1")
_FAULTS = ("--faults", "loss,reordering,partition,one_way_partition,pause,slow")
_EXPIRY = swarm(
    *("--protocol", "adaptive", "--service", "stretto.lab.models.expiring:ExpiringRecords", "--replicas", "3", "--durability", "memory"),
    *("--operations-per-run", "100", "--faults", "loss,pause", "--set", "queries=1", "--set", "keys=3", "--set", "think_ns=200000000"),
    *("--set", "fault_ns=3000000000"),
)

_SETTLING = "stretto.replication.reads.settling"
_SETTLED_QUORUM = "len(settled) >= majority or (leader in settled and len(agree) >= majority)"
_SETTLES = ("queries=1", "writes_as_queries=false", "thresholds.slow_sync_ns=0", "keys=3")
_SLOW_DISKS = steady("loss,reordering", *_SETTLES, protocol="adaptive", durability="disk", operations=200)
_SLOW_DISKS_AND_EXPIRY = swarm(
    *("--protocol", "adaptive", "--service", "stretto.lab.models.expiring:ExpiringRecords", "--replicas", "3", "--durability", "disk"),
    *("--operations-per-run", "300", "--faults", "loss", "--set", "queries=1", "--set", "keys=10", "--set", "think_ns=50000000"),
    *("--set", "thresholds.slow_sync_ns=0"),
)

MUTANTS = (
    Mutant(
        "query-always-settled",
        "A query that has read an uncommitted write is not settled",
        _SETTLING,
        "return result, is_settled and (",
        "return result, (",
        _SLOW_DISKS,
    ),
    Mutant(
        "query-settled-by-a-scan",
        "A scan that passes an uncommitted write is not settled",
        "stretto.services.unsettled",
        "is_clean = not self._meets(changes, found, covers, arguments, named)",
        "is_clean = True",
        _SLOW_DISKS,
    ),
    Mutant(
        "query-settled-at-an-uncommitted-time",
        "A query whose result needs the time of an uncommitted entry is not settled",
        _SETTLING,
        "self._needed_ns <= state.time_at(committed)",
        "True",
        _SLOW_DISKS_AND_EXPIRY,
    ),
    Mutant(
        "query-settled-after-a-rollback",
        "The uncommitted writes are noted anew if other entries have replaced theirs",
        _SETTLING,
        " or log.hash_at(position) != summary:",
        ":",
        scenario("reads/test_settled_queries.py::test_a_write_that_replaces_a_rolled_back_one_is_noticed"),
    ),
    Mutant(
        "query-settled-by-a-single-replica",
        "A replica that is alone commits before its sync, so its replies are never settled",
        "stretto.replication.reads.queries",
        " and self.group.n > 1",
        "",
        scenario("reads/test_settled_queries.py::test_no_reply_is_settled_in_memory_on_a_fast_disk_or_by_a_single_replica"),
    ),
    Mutant(
        "query-settled-in-different-views",
        "The replies of a settled quorum have the same view",
        _QUORUMS,
        "(each.view, each.cluster_tag, each.results) == compared",
        "(each.cluster_tag, each.results) == compared[1:]",
        scenario("reads/test_settled_queries.py::test_settled_replies_must_agree"),
    ),
    Mutant(
        "query-settled-beside-a-changed-redis-value",
        "A Redis key that a write has looked up counts as written",
        "stretto.redis.data.keyspace",
        "            self.space.used.add((self, key))\n        if key in self._expiries and",
        "            pass\n        if key in self._expiries and",
        swarm("--service", "stretto.redis.store:RedisStore", *_SLOW_DISKS.options),
    ),
    Mutant(
        "query-by-equal-results-alone",
        "Equal results at different positions complete a query only if they are settled",
        _QUORUMS,
        _SETTLED_QUORUM,
        "len(agree) >= majority",
        _SLOW_DISKS,
    ),
    Mutant(
        "query-settled-by-one-follower",
        "One settled reply suffices only if it is the leader's",
        _QUORUMS,
        _SETTLED_QUORUM,
        "bool(settled) and len(agree) >= majority",
        _SLOW_DISKS,
    ),
    Mutant(
        "query-answered-by-one",
        "A query completes with a quorum of equal replies, not with the first",
        _QUORUMS,
        "votes = countOf(tally.answers.values(), reply)",
        "votes = n",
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
        scenario("adaptive/test_matched_queries.py::test_a_query_does_not_show_unmatched_entries_that_a_failover_reorders"),
    ),
    Mutant(
        "query-unmatched-reply-counted",
        "A majority completes a query only with matched replies",
        _QUORUMS,
        "countOf(tally.matched.values(), reply)",
        "votes",
        swarm("--protocol", "adaptive", *_READS, *_FAULTS),
    ),
    Mutant(
        "query-matched-by-a-minority",
        "Matched replies complete a query only if they are a majority",
        _QUORUMS,
        "reply) > n // 2",
        "reply) >= n // 2",
        scenario("adaptive/test_matched_queries.py::test_a_deposed_leader_and_its_minority_complete_no_query"),
    ),
    Mutant(
        "query-majority-of-previous-members",
        "The majority of a query is one of the present members",
        "stretto.replication.clients.query_client",
        "        self._n = n\n",
        "",
        scenario("adaptive/test_matched_queries.py::test_after_the_cluster_has_grown_the_previous_majority_completes_no_query"),
    ),
    Mutant(
        "query-second-reply-counted-as-matched",
        "A replica's second reply to a query is not matched because its first one was",
        _QUORUMS,
        "        if reply.matched:\n",
        "        if reply.matched or source in self.matched:\n",
        scenario("adaptive/test_matched_queries.py::test_a_second_reply_is_not_matched_because_the_first_was"),
    ),
    Mutant(
        "query-matched-without-the-leader",
        "Without the leader's reply, a query needs f+1 matched followers, and not f",
        _QUORUMS,
        "countOf(tally.matched.values(), reply)",
        "countOf(tally.matched.values(), reply) + (leader not in tally.answers)",
        scenario("adaptive/test_matched_queries.py::test_followers_do_not_miss_a_write_that_completed_on_the_slow_path"),
    ),
    Mutant(
        "query-waits-for-the-leader",
        "A matched majority completes a query without the leader",
        _QUORUMS,
        "or countOf(tally.matched",
        "or has_leader and countOf(tally.matched",
        scenario("adaptive/test_matched_queries.py::test_matched_followers_complete_a_query_without_the_leader"),
    ),
    Mutant(
        "query-superquorum-of-followers",
        "The superquorum of a query includes the leader",
        _QUORUMS,
        "return completes(votes, has_leader)",
        "return completes(votes, True)",
        scenario("adaptive/test_matched_queries.py::test_a_superquorum_without_the_leader_completes_no_query"),
    ),
    Mutant(
        "query-after-a-truncating-prepare",
        "A follower keeps the entries after a late Prepare, so that a query without the leader cannot miss them",
        "stretto.replication.leader.log_replication",
        "elif state.log.matching_prefix(matched, new) < last:",
        "elif new:\n            state.adopt(matched, new)",
        scenario("adaptive/test_matched_queries.py::test_a_late_prepare_does_not_hide_a_write_that_completed_on_the_fast_path"),
    ),
    Mutant(
        "query-answered-at-a-barrier",
        "A replica answers no query at a configuration barrier, since the next epoch may have begun",
        "stretto.replication.gate",
        "Query: Rule(FROM_CLIENT, NORMAL)",
        "Query: Rule(FROM_CLIENT, ENTERED)",
        scenario("adaptive/test_matched_queries.py::test_followers_that_missed_the_end_of_their_epoch_complete_no_query"),
    ),
    Mutant(
        "query-matched-in-different-logs",
        "The matched replies to a query have the same log",
        _QUORUMS,
        "countOf(tally.matched.values(), reply)",
        "sum(other.view == reply.view for other in tally.matched.values())",
        scenario("adaptive/test_matched_queries.py::test_matched_replies_of_different_logs_complete_no_query"),
    ),
    Mutant(
        "query-matched-in-different-views",
        "The matched replies to a query have the same view",
        _QUORUMS,
        "countOf(tally.matched.values(), reply)",
        "sum(other.hash == reply.hash for other in tally.matched.values())",
        scenario("adaptive/test_matched_queries.py::test_matched_replies_of_different_views_complete_no_query"),
    ),
    Mutant(
        "query-relayed-by-the-leader-alone",
        "The leader's reply to a relayed query counts only with equal replies of f followers",
        _QUORUMS,
        "countOf(tally.matched.values(), reply) > n // 2",
        "(leader in tally.relayed or countOf(tally.matched.values(), reply) > n // 2)",
        steady("crash,loss", "queries=1", "writes_as_queries=false", protocol="adaptive", durability="disk", operations=200),
    ),
    Mutant(
        "query-matched-not-persisted",
        "The matched position behind a reply to a query survives a restart",
        "stretto.replication.leader.log_replication",
        "self.port.persist(Matched(position))",
        "pass",
        scenario("adaptive/test_matched_queries.py::test_the_result_of_a_query_survives_a_restart_and_a_failover"),
    ),
    Mutant(
        "query-of-another-life-answered",
        "A client that knows an earlier cluster gets no reply to a query",
        "stretto.replication.reads.queries",
        "if message.cluster_tag in (0, cluster_tag) and",
        "if",
        scenario("clients/test_recreated_cluster.py::test_a_client_that_reads_again_in_another_cluster_is_told"),
    ),
    Mutant(
        "query-only-at-the-present-time",
        "A query that reads the time gives its result at the log's time, which no later write can precede",
        "stretto.replication.reads.queries",
        "self._query_at(operation, logged_ns)",
        "self._query_at(operation, max(logged_ns, self._present_ns() or 0))",
        _EXPIRY,
    ),
    Mutant(
        "query-only-at-the-logs-time",
        "A query that reads the time needs a log entry if the present time gives another result",
        "stretto.replication.reads.queries",
        "self._query_at(operation, present_ns)[0] == result",
        "True",
        _EXPIRY,
    ),
    Mutant(
        "query-at-a-stale-time",
        "A replica whose time is stale, as after a pause of its machine, declines a query that reads the time",
        "stretto.replication.clocks.clock_sync",
        "keeper.lacks_views_time or self._is_stale():\n            return None",
        "keeper.lacks_views_time:\n            return None",
        scenario("reads/test_timed_queries.py::test_a_replica_whose_machine_was_paused_declines_a_query_that_reads_the_time"),
    ),
)
