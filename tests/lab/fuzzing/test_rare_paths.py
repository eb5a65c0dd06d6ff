"""`stretto fuzz` reaches the paths that only large states, lone callers or distant replicas take."""

from contextlib import suppress

import pytest

from stretto.lab.cli.fuzz import run_spec
from stretto.lab.fuzzing.swarm import DRAW_ALL, Fixed, draw_spec
from stretto.lab.fuzzing.totals import Totals
from stretto.lab.simulation.thresholds import Thresholds
from stretto.protocols.adaptive import client
from stretto.protocols.adaptive.path_choice import PathChoice
from stretto.replication.clients.query_client import QueryCalls
from stretto.replication.clients.result_fetch import ResultFetcher
from stretto.replication.rsm.checkpoint import DeferredArrival
from stretto.replication.rsm.state import ReplicatedState
from stretto.storage import store
from stretto.storage.store import Store
from stretto.storage.stream import RecordStream

pytestmark = pytest.mark.thorough


def calls(owner, method, condition=lambda *_: True):
    """A path that is reached when a method is called with arguments that meet the condition."""

    def watch(monkeypatch, reached):
        original = getattr(owner, method)

        def spy(*arguments, **keywords):
            if condition(*arguments):
                reached()
            return original(*arguments, **keywords)

        monkeypatch.setattr(owner, method, spy)

    return watch


def increases(owner, method, measure):
    """A path that is reached when a method increases a measure of its object."""

    def watch(monkeypatch, reached):
        original = getattr(owner, method)

        def spy(self, *arguments):
            before, result = measure(self), original(self, *arguments)
            if measure(self) > before:
                reached()
            return result

        monkeypatch.setattr(owner, method, spy)

    return watch


def lacks_superquorum(queries, sent, reply):
    return not queries._completes(list(sent.tally.answers.values()).count(reply), True)


COMPILED_QUERY = "the compiled client completes a query"

PATHS = {
    "a log is trimmed": increases(ReplicatedState, "trim_log", lambda state: max(state.log.start, state.checkpoints.droppable)),
    "a start reads its records lazily": calls(Store, "_read", lambda self, name, *_: name.startswith("checkpoint")),
    "a large result is fetched": calls(ResultFetcher, "fetch"),
    COMPILED_QUERY: calls(client.AdaptiveClient, "_close_shortcut", lambda node: node.lone and node.lone.queries),
    "a state is freed before another is loaded": calls(DeferredArrival, "load"),
    "a checkpoint is streamed": calls(RecordStream, "write"),
    "the cluster version rises": increases(
        ReplicatedState, "_configure", lambda state: state.log.last > 1 and state.configuration.cluster_version
    ),
    "a matched majority completes a read": calls(QueryCalls, "_finish", lacks_superquorum),
    "the leader orders because that is faster": increases(PathChoice, "check", lambda choice: choice.by_placement),
    "a query goes only to the leader": calls(QueryCalls, "_finish", lambda queries, sent, _: sent.is_leader_only),
}

SEEDS = dict.fromkeys((3, 7, 16, *range(60)))
"""Those of `test_default_protocol.py`. The first three reach most paths, which saves time."""


def runs(seeds, fixed=DRAW_ALL):
    for seed in seeds:
        spec = draw_spec("adaptive", "stretto.apps.kv:KeyValueStore", seed, fixed=fixed, has_deadlines=True)
        result = run_spec(spec)
        assert result.violation is None, f"replay it with: {spec.command()}"
        yield result


def test_random_runs_reach_the_rare_paths(monkeypatch):
    missing = set(PATHS) if client.open_lone_calls else set(PATHS) - {COMPILED_QUERY}
    for path, watch in PATHS.items():
        watch(monkeypatch, lambda path=path: missing.discard(path))
    assert any(not missing for _ in runs(SEEDS)), missing


def test_a_lagging_replica_with_low_memory_asks_to_drop_its_state():
    """Both faults must hit one replica, which is too rare for seeds that draw from all faults."""
    settings = {"limits.checkpoint_operations": "5", "limits.max_transfer_bytes": "128", "keys": "100", "thresholds.small_chunks": "0"}
    fixed = Fixed(replicas=3, operations=150, durability="memory", faults=("low_memory", "partition"), settings=settings)
    assert any("lacks memory for a checkpoint" in result.events for result in runs(range(16, 80), fixed))


def test_totals_count_relayed_reads_and_lost_entries():
    fixed = Fixed(replicas=3, operations=200, durability="disk", faults=("leader_power_cut", "loss"), settings={"queries": "0.5"})
    totals = Totals([], "", 0)
    for result in runs(range(20), fixed):
        totals.add(result)
        if totals.relayed_reads and totals.reads_without_leader and totals.lost_sent_entries:
            return
    pytest.fail(str(totals))


def test_thresholds_end_with_their_block():
    real = store._MAX_DECODED_BYTES
    with suppress(KeyboardInterrupt), Thresholds(decoded_bytes=0).applied():
        assert store._MAX_DECODED_BYTES == 0
        raise KeyboardInterrupt
    assert real == store._MAX_DECODED_BYTES
