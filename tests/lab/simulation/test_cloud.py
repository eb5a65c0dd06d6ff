"""The simulated cloud network, and the default protocol on it."""

import pytest

from stretto import catalog
from stretto.core.config import Limits
from stretto.core.errors import ConfigurationError
from stretto.lab.bench.simulated import measure_simulated
from stretto.lab.simulation.cloud import CloudNetwork
from stretto.lab.simulation.run import Simulation
from stretto.lab.simulation.spec import SimulationSpec


def arrivals(cloud, source, destination):
    network, times = CloudNetwork(cloud, seed=1), []
    for leaves_ns in range(200):
        network.carry(leaves_ns, source, destination, 100, lambda _, arrives_ns: times.append(arrives_ns))
    return times


def test_a_flow_keeps_its_order_despite_jitter():
    times = arrivals("one-zone", 0, 1)
    assert times == sorted(set(times))
    assert times[-1] - times[0] > 10_000


@pytest.mark.parametrize(("source", "destination", "added_ns"), [(0, 3, 0), (0, 1, 250_000), (2, 0, 350_000), (4, 2, 450_000)])
def test_zones_add_their_distance(source, destination, added_ns):
    assert arrivals("three-zones", source, destination)[0] - arrivals("one-zone", source, destination)[0] == added_ns


def test_a_client_pays_for_a_datagram_to_each_replica():
    spec = SimulationSpec("adaptive", sessions=1, operations=50, cloud="one-zone")
    simulation = Simulation(spec, catalog.protocol("adaptive"))
    result = simulation.run()
    assert (result.violation, result.failures) == (None, {}), spec.command()
    assert simulation.clients[0].datagrams_sent >= 3 * 50


@pytest.mark.thorough
def test_the_default_pipeline_spares_calls_the_wait_for_a_round():
    def median_us(limits):
        spec = SimulationSpec("adaptive", clients=24, sessions=24, think_ns=500_000, cloud="three-zones", limits=limits)
        return measure_simulated(spec, catalog.protocol("adaptive"), warm_up=600)["latency_us"]["p50"]

    assert median_us(Limits()) < 0.9 * median_us(Limits(pipeline=2))


def test_a_cloud_cannot_have_a_topology():
    with pytest.raises(ConfigurationError, match="two networks"):
        SimulationSpec("adaptive", cloud="one-zone").with_settings({"fabric.topology": "testbed"}).validate()
