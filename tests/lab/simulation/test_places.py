"""Plain links between three zones or regions, with and without multicast."""

from random import Random

import pytest

from stretto.lab.cli.simulate import simulation_of
from stretto.lab.simulation.network import GROUP, Delay, DirectNetwork, Links, Places
from stretto.lab.simulation.spec import SimulationSpec


@pytest.mark.parametrize(("client", "expected"), [(30, [0, 10, 20, 0]), (31, [10, 0, 25, 10]), (32, [20, 25, 0, 20])])
def test_each_copy_takes_the_delay_between_its_places(client, expected):
    network, arrivals = DirectNetwork(Links(Delay(), Delay(), places=Places(10, 20, 25)), range(4), Random(0)), []
    network.carry(0, client, GROUP, 0, lambda _, time_ns: arrivals.append(time_ns))
    assert arrivals == expected


@pytest.mark.parametrize("multicast", [True, False])
def test_replicas_receive_multicasts_only_if_the_run_has_a_group(multicast):
    simulation = simulation_of(SimulationSpec("adaptive", operations=5, multicast=multicast))
    assert simulation.run().operations == 5
    assert any(machine.multicasts for machine in simulation.lifecycle.replicas) == multicast
