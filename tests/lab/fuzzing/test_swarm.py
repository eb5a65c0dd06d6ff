"""Specifications at random: all of them make sense, they differ in everything, and neighbours have something of both."""

from collections import Counter
from random import Random

import msgspec
import pytest

from stretto import catalog
from stretto.core.errors import ConfigurationError
from stretto.lab.fuzzing.swarm import Fixed, cross, draw_spec
from stretto.lab.simulation.faults import OF_SECONDS, faults_for
from stretto.lab.simulation.run import Simulation
from stretto.lab.simulation.spec import SimulationSpec

SERVICE = "a.module:Class"


@pytest.mark.thorough
def test_drawn_specs_are_valid_and_cover_all_options() -> None:
    specs = [draw_spec("speculative", SERVICE, seed).validate() for seed in range(500)]
    assert {spec.replicas for spec in specs} == {3, 5, 7}
    assert {spec.durability for spec in specs} == {"memory", "disk"}
    assert {spec.identity_files for spec in specs if spec.durability == "memory"} == {False, True}
    injected = Counter(fault for spec in specs for fault in spec.faults)
    assert min(injected[name] for name in faults_for("disk") if name not in OF_SECONDS) > 20
    assert min(injected[name] for name in OF_SECONDS) > 1
    assert "sequencer_restart" not in injected
    with_sequencers = [draw_spec("nopaxos", SERVICE, seed, sequencers=2).validate() for seed in range(50)]
    assert {spec.sequencers for spec in with_sequencers} == {2}
    assert sum("sequencer_restart" in spec.faults for spec in with_sequencers) > 5
    assert all(set(spec.strengths) == set(spec.faults) for spec in specs)
    assert min(spec.limits.checkpoint_operations for spec in specs) < 10
    assert {draw_spec("unreplicated", SERVICE, seed, max_replicas=1).replicas for seed in range(20)} == {1}


def test_a_seed_decides_everything() -> None:
    assert draw_spec("speculative", SERVICE, 5) == draw_spec("speculative", SERVICE, 5)
    assert draw_spec("speculative", SERVICE, 5) != draw_spec("speculative", SERVICE, 6)


def test_fixed_settings_are_not_drawn() -> None:
    fixed = Fixed(replicas=3, operations=50, faults=("kill", "restart"), settings={"limits.checkpoint_operations": "7"})
    specs = [draw_spec("speculative", SERVICE, seed, None, fixed).validate() for seed in range(50)]
    assert {(spec.replicas, spec.operations, spec.limits.checkpoint_operations) for spec in specs} == {(3, 50, 7)}
    assert {fault for spec in specs for fault in spec.faults} == {"kill", "restart"}
    assert not any("kill" in spec.faults for spec in specs if spec.durability == "memory")
    assert len({spec.sessions for spec in specs}) > 10
    for wrong, message in (
        (Fixed(weather=("fire",)), "fire"),
        (Fixed(settings={"size": "3"}), "size: there is no such setting"),
    ):
        with pytest.raises(ConfigurationError, match=message):
            draw_spec("speculative", SERVICE, 0, None, wrong)


@pytest.mark.parametrize("seed", range(3))
def test_the_command_line_has_all_of_a_specification(seed: int) -> None:
    """What it does not say is as the defaults are."""
    spec = draw_spec("speculative", SERVICE, seed)
    words = msgspec.structs.replace(spec, checks=False).command().split()
    changes = dict(word.split("=", 1) for word in words if "=" in word)
    options = {word[2:]: words[index + 1] for index, word in enumerate(words[:-1]) if word.startswith("--") and word != "--set"}
    assert options["durability"] == spec.durability if spec.durability == "disk" else "durability" not in options
    base = SimulationSpec(
        "speculative",
        SERVICE,
        spec.replicas,
        spec.clients,
        spec.sessions,
        spec.operations,
        durability=spec.durability,
        faults=spec.faults,
        weather=spec.weather,
        seed=spec.seed,
    )
    assert base.with_settings(changes) == spec
    assert "--no-checks" in words


def test_neighbour_mixes_the_traits_of_two_specs() -> None:
    one, other = draw_spec("speculative", SERVICE, 1), draw_spec("speculative", SERVICE, 2)
    same = Counter[str]()
    for seed in range(200):
        near = cross(one, other, Random(seed)).validate()
        assert near.seed == other.seed
        assert (near.sessions == one.sessions) == (near.limits == one.limits)
        for name in SimulationSpec.__struct_fields__:
            assert getattr(near, name) in (getattr(one, name), getattr(other, name))
            same[name] += getattr(near, name) == getattr(one, name)
    assert all(100 < same[name] < 200 for name in ("sessions", "operations", "faults", "timeouts", "links"))


def test_some_runs_are_overloaded() -> None:
    assert 2 < sum(draw_spec("adaptive", SERVICE, seed).costs.execute_ns > 0 for seed in range(100)) < 20


@pytest.mark.parametrize("seed", range(3))
def test_an_overloaded_run_forms_a_backlog(seed: int) -> None:
    spec = draw_spec("adaptive", SERVICE, seed, fixed=Fixed(replicas=3, faults=("duplication",), overload=True))
    simulation = Simulation(msgspec.structs.replace(spec, checks=False).validate(), catalog.protocol("adaptive"))
    world, leader = simulation.world, simulation.lifecycle.replicas[0].node
    world.watch = lambda _: world.stop() if leader.admission.has_backlog else None
    simulation.load.begin(spec.operations)
    world.run(spec.fault_ns, 1_000_000)
    assert leader.metrics()["queued_requests"] > 0, spec.command()
