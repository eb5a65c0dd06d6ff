"""The fault `forgetful_disk`."""

import pytest

from stretto.core.config import Timeouts
from stretto.lab.cli.fuzz import run_spec
from stretto.lab.simulation.spec import SimulationSpec

pytestmark = pytest.mark.thorough


def run(seed, faults=("forgetful_disk",), wait_ms=4_000):
    load = {"clients": 2, "sessions": 3, "operations": 90, "think_ns": 20_000_000, "queries": 0.5}
    disturbed = {"durability": "disk", "faults": faults, "fault_ns": 10**9, "timeouts": Timeouts(restart_wait_ms=wait_ms)}
    return run_spec(SimulationSpec("adaptive", "stretto.apps.kv:KeyValueStore", seed=seed, **load, **disturbed))


def test_the_fault_loses_calls_only_if_a_bare_majority_does_not_wait():
    seed = next(seed for seed in range(100) if run(seed, wait_ms=0.01).violation is not None)
    result = run(seed)
    assert (result.violation, result.events["disk forgot"] > 0) == (None, True)


def test_no_call_is_lost_while_the_members_change():
    results = [run(seed, ("forgetful_disk", "member")) for seed in range(3)]
    assert [result.violation for result in results] == [None] * 3
    assert any(result.events.get("disk forgot") and result.struck["member"] for result in results)
