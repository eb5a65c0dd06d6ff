"""A simulated cluster begins again with a backup, under its clients."""

import msgspec
import pytest

from stretto import catalog
from stretto.apps.kv import KeyValueStore
from stretto.lab.fuzzing.swarm import draw_spec
from stretto.lab.simulation.run import Simulation
from stretto.lab.simulation.spec import SimulationSpec
from stretto.replication.rsm.state import ReplicatedState
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from support.kinds import all_if_thorough

CODEC = ServiceCodec(KeyValueStore)


def run_of(protocol, *faults, **settings):
    definition = catalog.protocol(protocol)
    spec = SimulationSpec(protocol, clients=2, sessions=4, operations=60, think_ns=5_000_000, faults=("restore", *faults))
    spec = msgspec.structs.replace(spec, replicas=definition.max_replicas or 3, sequencers=definition.usual_sequencers, **settings)
    return Simulation(spec, definition, lambda: ServiceMachine(KeyValueStore), lambda random: CODEC.encode("increment", (b"n", 1)))


@pytest.mark.thorough
@pytest.mark.parametrize("protocol", all_if_thorough(catalog.protocol_names(), "adaptive"))
def test_the_state_and_the_clients_outlive_a_restore(protocol):
    simulation = run_of(protocol)
    result = simulation.run()
    assert result.violation is None
    assert result.struck["restore"]
    assert result.failures.keys() == {"ClusterReset"}
    assert len(result.metrics) == 1 or any("of another life of the cluster" in each["ignored_messages"] for each in result.metrics)
    counted = sorted(CODEC.decode("increment", call.result) for call in simulation.history if call.result is not None)
    assert counted == list(range(1, len(counted) + 1))


def test_a_restore_that_loses_the_state_is_found(monkeypatch):
    begin_with = ReplicatedState.begin_with
    monkeypatch.setattr(ReplicatedState, "begin_with", lambda state, cluster_id, records, *more: begin_with(state, cluster_id, (), *more))
    assert run_of("adaptive").run().violation.kind == "wrong result"


@pytest.mark.thorough
@pytest.mark.parametrize("durability", ["memory", "disk"])
def test_members_change_before_and_after_a_restore(durability):
    result = run_of("adaptive", "member", "restart", durability=durability, operations=400).run()
    assert result.violation is None
    assert result.events["epoch over"] > 3 * result.metrics[0]["epoch"] > 0


def test_swarm_draws_some_restores():
    assert 10 < sum("restore" in draw_spec("adaptive", "", seed).faults for seed in range(200)) < 40
