"""Simulated clients have keys with names, and a run fails if an execution sees another name than its sender's."""

import msgspec
import pytest

from stretto import catalog
from stretto.core.config import Limits
from stretto.lab.cli.simulate import simulation_of
from stretto.lab.fuzzing.swarm import draw_spec
from stretto.lab.simulation.faults.base import Strength
from stretto.lab.simulation.run import Simulation
from stretto.lab.simulation.spec import SimulationSpec
from stretto.lab.simulation.thresholds import Thresholds
from stretto.replication.rsm.state import ReplicatedState
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from support.books import Books

pytestmark = pytest.mark.thorough

STORE = "stretto.apps.kv:KeyValueStore"
SPEC = SimulationSpec(
    "adaptive", STORE, clients=3, sessions=6, operations=120, think_ns=20_000_000, queries=0.5, durability="disk", named_clients=True
)
CASES = {
    "a change of members": (
        {"faults": ("member",), "strengths": {"member": Strength(frequency=3)}, "limits": Limits(checkpoint_operations=20)},
        lambda result: result.events.get("epoch over"),
    ),
    "settled reads on slow disks": (
        {"think_ns": 0, "queries": 1.0, "writes_as_queries": False, "thresholds": Thresholds(slow_sync_ns=0, min_round_trip_ns=0)},
        lambda result: result.settled_reads,
    ),
    "timers": ({"service": "stretto.lab.models.reminders:Reminders", "think_ns": 0}, lambda result: result.timers_fired),
    "a restore": ({"faults": ("restore",), "operations": 30}, lambda result: result.operations == 60),
}


def simulation_with(**settings):
    return simulation_of(msgspec.structs.replace(SPEC, **settings))


@pytest.mark.parametrize("case", CASES)
def test_each_execution_has_its_senders_name(case):
    settings, is_reached = CASES[case]
    for seed in range(8):
        simulation = simulation_with(seed=seed, **settings)
        result = simulation.run()
        assert result.violation is None
        assert simulation.names.checked >= result.operations > 0
        if is_reached(result):
            return
    pytest.fail("no seed reaches the case")


@pytest.mark.parametrize("for_logged_calls", [True, False])
def test_the_name_of_the_first_sender_is_a_violation(monkeypatch, for_logged_calls):
    read, first = ReplicatedState._caller, {}

    def stale(state, is_logged):
        name = read(state, is_logged)
        return first.setdefault(is_logged, name) if is_logged == for_logged_calls else name

    monkeypatch.setattr(ReplicatedState, "_caller", stale)
    assert simulation_with().run().violation.kind == "wrong caller"


def test_a_service_that_uses_randomness_has_the_results_of_the_reference():
    """It reads its caller too, so its clients get no names."""
    spec, mint = msgspec.structs.replace(SPEC, operations=20), ServiceCodec(Books).encode("mint", ())
    simulation = Simulation(spec, catalog.protocol("adaptive"), lambda: ServiceMachine(Books), lambda random: mint)
    assert simulation.names is None
    assert simulation.run().violation is None


def test_a_plain_fuzz_draws_runs_with_names_and_without():
    assert {draw_spec("adaptive", STORE, seed).named_clients for seed in range(20)} == {True, False}
