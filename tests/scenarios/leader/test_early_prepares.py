"""A leader sends its entries while it syncs them, so it must not resume a view in which it may have lost some."""

from typing import Any

import pytest

from stretto import catalog
from stretto.core.state_machine import NullMachine
from stretto.lab.simulation.run import Simulation
from stretto.lab.simulation.spec import SimulationSpec
from stretto.protocols.adaptive.messages import Relay
from stretto.protocols.adaptive.path_choice import PathChoice
from stretto.replication.messages import Prepare, Query
from stretto.testing.stage import Stage

MS = 1_000_000


class Cluster:
    """Three replicas with disks, whose leader has sent no Prepare yet."""

    def __init__(self, protocol: str) -> None:
        self.simulation = Simulation(SimulationSpec(protocol, durability="disk", checks=False), catalog.protocol(protocol), NullMachine)
        self.wait(100)
        self.machines: list[Any] = self.simulation.lifecycle.replicas
        self.leader, self.view = self.machines[0], self.machines[0].node.view

    def wait(self, ms: float) -> None:
        self.simulation.world.run(self.simulation.world.now_ns + int(ms * MS), 10**6)

    def call(self) -> None:
        if hasattr(self.leader.node, "slow_path"):
            self.leader.submit(lambda *_: self.leader.node.slow_path.activate())
        self.submit()
        self.wait(5)

    def submit(self, reads: bool = False) -> None:
        client = self.simulation.clients[0]
        client.submit(lambda *_: client.node.call(b"x", lambda result: None, reads=reads))

    def lose_a_write(self) -> bool:
        """Restart the leader without its next write. Returns whether a follower has matched that."""
        self.leader.disk.full = True
        self.call()
        assert self.leader.crashed
        self.leader.disk.full = False
        self.simulation.lifecycle.restart(self.leader)
        return bool(self.machines[1].node.standing.matched > self.leader.node.state.log.last)


@pytest.fixture(params=["adaptive", "multipaxos"])
def cluster(request: pytest.FixtureRequest) -> Cluster:
    return Cluster(request.param)


def test_nothing_leaves_before_the_fence_is_durable(cluster: Cluster) -> None:
    assert not cluster.lose_a_write()


@pytest.mark.parametrize("compacts", [False, True])
def test_a_leader_restarts_in_the_next_view(cluster: Cluster, compacts: bool) -> None:
    cluster.call()
    if compacts:
        cluster.leader.submit(lambda *_: cluster.leader.compact(cluster.leader.node.records()))
        cluster.wait(100)
    assert cluster.lose_a_write()
    assert cluster.leader.node.view == cluster.view + 1


def test_a_restarted_leader_does_not_depose_its_successor(cluster: Cluster) -> None:
    cluster.call()
    cluster.leader.crash()
    cluster.wait(500)
    successor = cluster.machines[1].node.leader
    cluster.simulation.lifecycle.restart(cluster.leader)
    cluster.wait(500)
    assert [machine.node.standing.entered % 3 for machine in cluster.machines] == [successor] * 3


def test_a_leader_stores_a_fence_in_each_view_that_it_leads(cluster: Cluster) -> None:
    cluster.call()
    cluster.leader.submit(lambda *_: cluster.leader.node.view_change.start_next("test"))
    cluster.wait(100)
    cluster.call()
    view = cluster.leader.node.view
    assert view > cluster.view
    assert cluster.lose_a_write()
    assert cluster.leader.node.view == view + 1


def test_log_repair_on_the_fast_path_waits_for_the_sync() -> None:
    cluster, early, sent = Cluster("adaptive"), [], []
    leader = cluster.leader
    leader.expedite = early.append
    cluster.submit()
    cluster.wait(5)
    cluster.simulation.world.tap = lambda source, destination, messages: sent.extend(messages)
    leader.submit(lambda *_: leader.node.leader_log.send_log(1, leader.node.state.log.last))
    cluster.wait(5)
    assert Prepare in map(type, sent)
    assert not early


def test_only_prepares_and_relays_leave_early() -> None:
    cluster, early = Cluster("adaptive"), []
    cluster.call()
    for machine in cluster.machines:
        machine.expedite = early.append
    for reads in [False, True] * 20:
        cluster.submit(reads)
        cluster.wait(0.05)
    assert set(map(type, early)) == {Prepare, Relay}


def test_a_query_held_during_a_state_transfer_does_not_stall_the_next_prepare(monkeypatch) -> None:
    """A follower splits a Prepare at the position of a held query. If a transfer has passed that position, no part may be empty."""
    monkeypatch.setattr(PathChoice, "relays_queries", True)
    stage = Stage(catalog.protocol("adaptive"), 3, NullMachine)
    client, (leader, follower, _) = stage.client(), stage.replicas

    def without_follower(flight):
        return flight.destination != 1

    stage.call(client, b"registers")
    stage.run(50 * MS)
    leader.slow_path.activate()
    stage.call(client, b"a")
    stage.deliver(to=0)
    stage.call(client, b"", reads=True)
    stage.deliver(Query, to=0)
    assert stage.deliver(Relay, to=1)
    stage.settle(without_follower)
    leader.leader_log._offer_checkpoint(1)
    stage.settle()
    assert follower.relay.next_position() <= follower.standing.matched
    for operation in b"b", b"c":
        stage.call(client, operation)
        stage.settle(without_follower)

    def continue_with(entries, offered, proceed=follower.leader_log._continue_with):
        assert entries, "the follower would loop for ever"
        proceed(entries, offered)

    monkeypatch.setattr(follower.leader_log, "_continue_with", continue_with)
    leader.leader_log.send_log(1, leader.state.log.last - 1)
    stage.deliver(Prepare, to=1)
    assert follower.standing.matched == leader.state.log.last
