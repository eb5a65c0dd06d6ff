"""Simulated replicas fire a service's timers, and a run fails if they do so wrongly or not at all."""

import pytest

from stretto.catalog import protocol
from stretto.lab.cli.fuzz import run_spec
from stretto.lab.fuzzing.swarm import Fixed, draw_spec
from stretto.lab.fuzzing.totals import Totals
from stretto.lab.simulation.spec import SimulationSpec
from stretto.services.timers.operations import TimerOperations

REMINDERS = "stretto.lab.models.reminders:Reminders"
WITHOUT_FAULTS = SimulationSpec("unreplicated", REMINDERS, replicas=1, operations=60, settle_ns=5_000_000_000)


def test_timers_fire_and_the_run_repeats_exactly():
    result, again = run_spec(WITHOUT_FAULTS), run_spec(WITHOUT_FAULTS)
    assert result.violation is None
    assert result.timers_fired > 30
    assert (again.timers_fired, again.drained_ms, again.committed) == (result.timers_fired, result.drained_ms, result.committed)


def only_call_the_method(self, service, key, due_ns, delay_s):
    self.function(service, key)
    return True


def only_remove_the_timer(self, service, key, due_ns, delay_s):
    return self.timers.pop(key, None) is not None


def fire_the_last_timer(self, service, key, due_ns, delay_s):
    last = max(self.timers, key=lambda key: self.timers[key].at_ns)
    del self.timers[last]
    return only_call_the_method(self, service, last, due_ns, delay_s)


@pytest.mark.parametrize(
    ("fire", "kind"),
    [(only_call_the_method, "timer fired twice"), (only_remove_the_timer, "timer lost"), (fire_the_last_timer, "timer fired early")],
)
def test_a_bug_that_all_replicas_share_is_a_violation(fire, kind, monkeypatch):
    monkeypatch.setattr(TimerOperations, "fire", fire)
    assert run_spec(WITHOUT_FAULTS).violation.kind == kind


def test_timers_that_never_fire_are_a_violation(monkeypatch):
    monkeypatch.setattr("stretto.services.timers.schedule.ServiceSchedule.next_ns", lambda self: None)
    violation = run_spec(WITHOUT_FAULTS).violation
    assert violation.kind == "no progress"
    assert "the due timers" in violation.description


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["adaptive", "multipaxos", "nopaxos"])
def test_timers_fire_once_under_wrong_clocks_partitions_and_restores(name):
    faults = ("wrong_clock", "partition", "restart", "member", "restore")
    definition, totals = protocol(name), Totals([name], REMINDERS, 0)
    fixed = Fixed(replicas=3, operations=40, faults=faults, settings={"keys": "20"})
    for seed in range(3 if name == "adaptive" else 1):
        result = run_spec(draw_spec(name, REMINDERS, seed, fixed=fixed, sequencers=definition.usual_sequencers))
        assert result.violation is None
        totals.add(result)
    assert totals.timers_fired
