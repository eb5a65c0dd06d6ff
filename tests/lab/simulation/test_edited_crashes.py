"""All simulated replicas crash and restart with other code, and a run fails if an answered call changes."""

import msgspec
import pytest

from stretto.lab.cli.fuzz import run_spec
from stretto.lab.fuzzing.swarm import draw_spec
from stretto.lab.simulation.spec import SimulationSpec
from stretto.replication.recovery.effect_transfer import OfferedEffects

pytestmark = pytest.mark.thorough

STORE = "stretto.apps.kv:KeyValueStore"
SPEC = SimulationSpec("adaptive", STORE, operations=60, think_ns=5_000_000, durability="disk", faults=("edited_crash",))


def results(seeds):
    return (run_spec(msgspec.structs.replace(SPEC, seed=seed)) for seed in range(seeds))


def test_no_call_changes_and_replicas_without_their_data_recover():
    runs = list(results(6))
    assert [result.violation for result in runs] == [None] * 6
    assert sum(result.struck["edited_crash"] for result in runs) > 6
    assert sum(result.recoveries for result in runs) > 0


def test_a_replica_that_executes_a_stored_call_with_the_new_code_is_a_violation(monkeypatch):
    monkeypatch.setattr("stretto.lab.simulation.faults.edits._SHARE_OF_LIBRARIES", 1)
    monkeypatch.setattr(OfferedEffects, "expect", lambda *_: None)
    assert "call changed" in (result.violation and result.violation.kind for result in results(12))


def test_a_plain_fuzz_draws_edited_crashes_with_other_faults():
    specs = [draw_spec("adaptive", STORE, seed) for seed in range(300)]
    assert {"member", "kill", "restart", "restore"} <= {fault for spec in specs if spec.edits_at_crashes() for fault in spec.faults}
