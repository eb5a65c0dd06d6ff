"""A simulated operator rolls edits out and back. A run fails if a call runs with two codes, or the last rollout does not end."""

import msgspec
import pytest

from stretto.lab.cli.fuzz import run_spec
from stretto.lab.fuzzing.swarm import Fixed, draw_spec
from stretto.lab.fuzzing.totals import Totals
from stretto.lab.simulation.faults.base import Strength
from stretto.lab.simulation.spec import SimulationSpec
from stretto.replication.reconfig.switch import Switching
from stretto.replication.rsm.state import ReplicatedState
from stretto.services.edits.service_code import ServiceCode

pytestmark = pytest.mark.thorough

STORE = "stretto.apps.kv:KeyValueStore"
SPEC = SimulationSpec(
    "adaptive",
    STORE,
    operations=40,
    think_ns=60_000_000,
    durability="disk",
    faults=("rolling_edit",),
    fault_ns=600_000_000,
    settle_ns=4_000_000_000,
)


def first(condition, **changes):
    """The first result of several seeds that meets the condition. Earlier ones must have no violation."""
    for seed in range(12):
        if condition(result := run_spec(msgspec.structs.replace(SPEC, seed=seed, **changes))):
            return result
        assert result.violation is None
    pytest.fail("no seed reaches the case")


def first_violation():
    return first(lambda result: result.violation).violation


def test_rollouts_switch_and_convert_and_the_totals_count_them():
    result, totals = first(lambda result: result.switches > result.conversions > 0), Totals(["adaptive"], STORE, 0)
    totals.add(result)
    assert result.violation is None
    assert totals.rollouts >= totals.switches > totals.conversions > 0
    assert len({(replica["own_code"], replica["active_code"], replica["is_applier"]) for replica in result.metrics}) == 1


@pytest.mark.parametrize(("protocol", "durability"), [("adaptive", "memory"), ("multipaxos", "disk")])
def test_rollouts_switch_amid_other_faults(protocol, durability):
    others = dict.fromkeys(("partition", "restart", "member"), Strength(frequency=0.05))
    result = first(
        lambda result: result.switches, protocol=protocol, durability=durability, faults=("rolling_edit", *others), strengths=others
    )
    assert result.violation is None


def test_an_applier_that_executes_is_a_violation(monkeypatch):
    renew_name = ReplicatedState.renew_name

    def never_apply(state):
        renew_name(state)
        state.is_applier = False

    monkeypatch.setattr(ReplicatedState, "renew_name", never_apply)
    assert first_violation().kind == "two codes"


def test_a_rollout_without_its_switch_is_a_violation(monkeypatch):
    monkeypatch.setattr(Switching, "_switch", lambda *_: None)
    assert first_violation().kind == "no progress"


def test_a_start_and_a_switch_ask_the_judge(monkeypatch):
    monkeypatch.setattr(ServiceCode, "objection_to", lambda *_, durable: "refused")
    assert first_violation().kind == "node stopped"


def test_fuzz_draws_rollouts_with_other_faults_and_sizes():
    specs = [spec for seed in range(400) if (spec := draw_spec("adaptive", STORE, seed)).rolls_edits()]
    assert {"member", "power_cut", "forgetful_disk", "restore", "edited_crash"} <= {fault for spec in specs for fault in spec.faults}
    assert {(spec.replicas, spec.durability) for spec in specs} == {(3, "disk"), (3, "memory"), (5, "disk"), (5, "memory")}


def test_fuzz_keeps_both_faults_of_edits_if_both_are_named():
    fixed = Fixed(faults=("rolling_edit", "edited_crash"), durability="disk")
    specs = [draw_spec("adaptive", STORE, seed, fixed=fixed) for seed in range(20)]
    assert {(spec.rolls_edits(), spec.edits_at_crashes()) for spec in specs} == {(True, False), (True, True)}
