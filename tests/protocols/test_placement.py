"""Latency in zones and regions, in virtual time: who orders, relayed reads, one sync, and timeouts on long links."""

from functools import partial
from random import Random
from statistics import mean, median

import pytest

from stretto import catalog
from stretto.apps.kv import KeyValueStore
from stretto.lab.simulation import run
from stretto.lab.simulation.disk import DiskTimes
from stretto.lab.simulation.network import Delay
from stretto.lab.simulation.spec import SimulationSpec
from stretto.protocols.adaptive.placement import MAX_LEAD, Load, PlacementMonitor
from stretto.services.codec import ServiceCodec

MS, SECOND = 1_000_000, 1_000_000_000
SERVICE = "stretto.apps.kv:KeyValueStore"
READ, WRITE = ServiceCodec(KeyValueStore).encode("get", (b"key",)), ServiceCodec(KeyValueStore).encode("put", (b"key", b"value"))


class Cluster:
    """Three replicas, `one_way_ms` apart. Each of six clients is beside one of them, or as far from all. The object is the network too."""

    at_once = True

    def __init__(self, one_way_ms, *, beside=True, sync_ms=0, order="auto"):
        self.one_way_ms, self.beside, self.random = one_way_ms, beside, Random(1)
        disk = {"durability": "disk", "disk": DiskTimes(Delay("uniform", sync_ms * MS, 1))} if sync_ms else {}
        spec = SimulationSpec("adaptive", SERVICE, clients=6, order=order, cloud="three-zones", checks=False, **disk)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(run, "CloudNetwork", lambda *_: self)
            self.simulation = run.Simulation(spec, catalog.protocol("adaptive"), catalog.service(SERVICE))
        self.world = self.simulation.world
        self.world.run(SECOND, 10**7)
        self.load(seconds=2, rate=60)

    def carry(self, leaves_ns, source, destination, size, deliver):
        is_local = self.beside and source % 3 == destination % 3
        deliver(destination, leaves_ns + int(MS * (0.02 if is_local else self.one_way_ms)))

    @property
    def view(self):
        return max(machine.node.view for machine in self.simulation.lifecycle.replicas if not machine.crashed)

    @property
    def leader(self):
        return self.world.machines[self.view % 3]

    def load(self, seconds, rate, reads=0.0):
        """Make calls at random times; none may fail. Returns their latencies in milliseconds, by operation."""
        world, latencies = self.world, {READ: [], WRITE: []}

        def call(client, operation):
            client.node.call(operation, partial(done, operation, world.now_ns), reads=operation == READ)

        def done(operation, began_ns, result):
            assert isinstance(result, bytes)
            latencies[operation].append((world.now_ns - began_ns) / MS)

        for _ in range(seconds * rate):
            client, operation = self.random.choice(self.simulation.clients), READ if self.random.random() < reads else WRITE
            world.at(world.now_ns + self.random.randrange(seconds * SECOND), partial(client.submit, call), client, operation)
        while sum(map(len, latencies.values())) < seconds * rate:
            world.run(world.now_ns + 10 * MS, 10**7)
        return latencies


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("one_way_ms", "options", "orders"), [(1, {}, True), (1, {"beside": False}, False), (1, {"order": "arrival"}, False), (0.1, {}, False)]
)
def test_the_leader_orders_only_for_clients_beside_distant_replicas(one_way_ms, options, orders):
    cluster = Cluster(one_way_ms, **options)
    assert median(cluster.load(seconds=1, rate=30)[WRITE]) < 2 * one_way_ms + 0.2
    metrics = cluster.leader.node.metrics()
    assert metrics["orders_by_placement"] == (metrics["one_round_trip_share"] is None) == orders


@pytest.mark.thorough
def test_reads_among_writes_take_one_round_trip_and_no_log_entry():
    cluster = Cluster(2)
    log = cluster.leader.node.state.log
    before = log.last
    latencies = cluster.load(seconds=1, rate=600, reads=0.7)
    assert mean(latencies[READ]) < 1.1 * 4
    assert log.last - before < 1.1 * len(latencies[WRITE])
    assert cluster.leader.node.metrics()["relayed_queries"] > 100


@pytest.mark.thorough
def test_a_write_on_the_slow_path_waits_for_one_sync():
    cluster = Cluster(1, sync_ms=3)
    assert 2 + 3 <= median(cluster.load(seconds=1, rate=30)[WRITE]) < 2 + 3.5
    assert cluster.leader.node.slow_path.active


@pytest.mark.thorough
def test_a_leader_that_orders_by_placement_becomes_quiescent_without_calls():
    cluster = Cluster(1)
    cluster.world.run(cluster.world.now_ns + 10 * SECOND, 10**7)
    assert cluster.leader.node.group.quiescent


@pytest.mark.thorough
@pytest.mark.parametrize("delays_ms", [[75], [1, 25, 50, 75, 75, 75, 75, 75]], ids=["from the start", "risen"])
def test_one_view_change_replaces_a_dead_leader_across_long_links(delays_ms):
    cluster = Cluster(delays_ms[0])
    for delay_ms in delays_ms:
        cluster.one_way_ms = delay_ms
        cluster.load(seconds=2, rate=10)
    view = cluster.view
    cluster.leader.crash()
    cluster.load(seconds=3, rate=10)
    assert cluster.view == view + 1


@pytest.mark.parametrize(("calls", "execution_ms", "orders"), [(10, 0.5, True), (10, 3, False), (320, 3, True)])
def test_long_operations_are_ordered_only_if_calls_overlap(calls, execution_ms, orders):
    monitor = PlacementMonitor()
    monitor.on_vote(True)
    assert monitor.needs_slow_path(Load(SECOND, calls, 0, int(calls * execution_ms * MS)), 2 * MS) == orders


def test_new_clients_outvote_any_number_of_earlier_votes():
    monitor = PlacementMonitor()
    for vote in [True] * 1_000 + [False] * MAX_LEAD:
        monitor.on_vote(vote)
    assert not monitor.needs_slow_path(Load(SECOND), 2 * MS)
