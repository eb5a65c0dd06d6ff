"""Power cuts hit the compaction that follows a state transfer, and lose nothing."""

import pytest

from stretto import catalog
from stretto.lab.simulation.durable import DurableMachine
from stretto.lab.simulation.faults import FAULTS
from stretto.lab.simulation.faults.base import Strength
from stretto.lab.simulation.run import Simulation
from stretto.lab.simulation.spec import SimulationSpec

SERVICE = "stretto.apps.kv:KeyValueStore"
SETTINGS = {"limits.checkpoint_operations": "7", "limits.max_transfer_bytes": "200"}
STRENGTHS = {"power_cut": Strength(frequency=100, duration=0.1), "partition": Strength(frequency=5, duration=0.2)}


@pytest.mark.thorough
def test_power_cuts_during_the_compaction_after_a_fetch_lose_nothing(monkeypatch):
    hits, crash = [], DurableMachine.crash

    def note_crash(machine):
        if not machine.crashed and machine.node.state.checkpoints.has_stale_copy and machine.node.reader.checkpoint is not None:
            hits.append(machine)
        crash(machine)

    monkeypatch.setattr(DurableMachine, "crash", note_crash)
    monkeypatch.setitem(FAULTS, "power_cut", FAULTS["power_cut"][1:])  # without the cuts at random times
    for seed in range(50):
        spec = SimulationSpec(
            "adaptive", SERVICE, seed=seed, operations=600, durability="disk", faults=tuple(STRENGTHS), strengths=STRENGTHS
        )
        assert Simulation(spec.with_settings(SETTINGS), catalog.protocol("adaptive"), catalog.service(SERVICE)).run().violation is None
        if len(hits) >= 3:
            return
    pytest.fail(f"only {len(hits)} power cuts have hit such a compaction")
