"""Lag and replay are bounded by execution time, so a second failure does not stall a busy cluster."""

from itertools import pairwise
from random import Random

import pytest

from stretto import catalog
from stretto.core.config import Limits
from stretto.core.state_machine import NullMachine
from stretto.lab.simulation.load import OpenLoop
from stretto.lab.simulation.run import Simulation
from stretto.lab.simulation.spec import SimulationSpec
from stretto.lab.simulation.world import Costs
from stretto.replication.checkpoints import checkpoint_reader
from stretto.replication.messages import Request

pytestmark = pytest.mark.thorough

SECOND = 1_000_000_000
CAPACITY = 50


class Cluster:
    """Three simulated replicas with operations of 20 ms, offered `load` times their capacity."""

    def __init__(self, load, protocol="adaptive", machine=NullMachine, **settings):
        costs = Costs(2_000, 2_000, 2_000, 1_000, execute_ns=SECOND // CAPACITY, burst=1_024)
        spec = SimulationSpec(protocol, clients=4, sessions=4, checks=False, costs=costs, **settings)
        self.simulation = simulation = Simulation(spec, catalog.protocol(protocol), machine)
        self.world, self.lifecycle, self.hosts = simulation.world, simulation.lifecycle, simulation.lifecycle.replicas
        simulation.load.begin_afresh()
        self.world.run(spec.settle_ns, 10**8)
        self.completions_ns = OpenLoop(self.world, simulation.clients, load * CAPACITY, Random(0)).completions_ns if load else []

    def run(self, seconds):
        """Returns the goodput, as a share of the capacity."""
        self.completions_ns.clear()
        self.world.run(self.world.now_ns + int(seconds * SECOND), 10**8)
        return len(self.completions_ns) / seconds / CAPACITY

    def stall_after_crash(self, index, seconds=4):
        began_ns = self.world.now_ns
        self.lifecycle.crash(self.hosts[index])
        self.run(seconds)
        return max(later - earlier for earlier, later in pairwise([began_ns, *self.completions_ns, self.world.now_ns])) / SECOND

    def pause(self, index, seconds):
        held = self.hosts[index].hold()
        self.run(seconds)
        self.hosts[index].release(held)

    def restart(self, index):
        self.lifecycle.crash(self.hosts[index])
        self.run(1)
        self.lifecycle.restart(self.hosts[index])

    def slow_down(self, index):
        """Let a replica need a quarter longer."""
        host, random = self.hosts[index], Random(0)
        executes = host.executes
        host.executes = lambda entropy: [executes(entropy) for _ in range(1 + (random.random() < 0.25))]


@pytest.mark.parametrize("protocol", ["adaptive", "multipaxos-batched"])
def test_failover_is_fast_after_a_follower_has_paused(protocol):
    cluster = Cluster(3, protocol)
    cluster.run(2)
    cluster.pause(2, 5)
    cluster.run(3)
    assert cluster.stall_after_crash(0) < 1


@pytest.mark.parametrize(("load", "durability"), [(3, "memory"), (0.7, "disk")])
def test_failover_is_fast_after_a_follower_has_restarted(load, durability):
    cluster = Cluster(load, durability=durability)
    cluster.run(10)
    cluster.restart(2)
    cluster.run(4)
    assert cluster.stall_after_crash(0) < 1


def test_a_slower_follower_keeps_up_without_repeated_transfers():
    cluster = Cluster(3)
    cluster.slow_down(2)
    cluster.run(20)
    assert cluster.hosts[2].node.metrics()["checkpoints_installed"] <= 1
    assert cluster.stall_after_crash(1) < 1


@pytest.mark.parametrize("protocol", ["adaptive", "multipaxos-batched"])
def test_a_dead_follower_does_not_throttle_the_leader(protocol):
    cluster = Cluster(3, protocol)
    cluster.stall_after_crash(2, seconds=1)
    assert cluster.run(5) > 0.9


def test_every_disk_holds_under_two_seconds_of_execution():
    cluster = Cluster(0.7, durability="disk")
    cluster.run(10)
    for host in cluster.hosts:
        host.crash()
        assert sum(len(record.operations) for record in host.recall() if isinstance(record, Request)) < 2 * CAPACITY


def test_queries_cause_no_checkpoints():
    cluster = Cluster(0)
    client, results = cluster.simulation.clients[0], []
    for _ in range(30):
        client.submit(lambda operation, done: client.node.call(operation, done, reads=True), b"", results.append)
        cluster.run(0.05)
    assert results == [b""] * 30
    assert cluster.hosts[0].node.state.checkpoint is None


class Large(NullMachine):
    def snapshot(self):
        return bytes(300_000)


def test_checkpoints_for_the_disk_do_not_displace_the_comparison_of_states(monkeypatch):
    """Reading takes so long that an extra checkpoint is being read whenever a regular one is due."""
    monkeypatch.setattr(checkpoint_reader, "_PAUSE_NS", SECOND)
    monkeypatch.setattr("stretto.replication.rsm.checkpoint_policy.doubled", lambda base, _: base)
    cluster = Cluster(0.9, machine=Large, durability="disk", limits=Limits(checkpoint_operations=300))
    cluster.run(19)
    assert [len(digests) for digests in cluster.hosts[0].node.outcomes.digests.values()] == [3, 3]
