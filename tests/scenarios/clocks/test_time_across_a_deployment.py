"""The simulator restarts all replicas for a deployment, and the cluster's time goes on."""

import pytest

from stretto.core.state_machine import SingleVersion
from support.timed_cluster import HOUR_S, PROTOCOLS, SECOND, Clock, Cluster


def on_disk(protocol="multipaxos"):
    return Cluster(protocol, machine=lambda: SingleVersion(Clock()), durability="disk")


def deploy(cluster, restart_s):
    """Restart all running replicas at once, each of which is down for this long."""
    for machine in cluster.lifecycle.running():
        machine.restart_ns = round(restart_s * SECOND)
        machine.restart_itself()
    cluster.run(restart_s + 0.1)


@pytest.mark.sampled
@pytest.mark.parametrize("restart_s", [0.5, 5])
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_no_lease_ends_early_although_the_wall_clocks_are_ahead(protocol, restart_s):
    cluster = on_disk(protocol)
    cluster.set_clocks(HOUR_S)
    before_s = cluster.ahead_s()
    deploy(cluster, restart_s)
    assert cluster.lifecycle.restarts == len(cluster.replicas)
    assert cluster.ahead_s(client=1) == pytest.approx(before_s, abs=0.5)


def test_the_restart_does_not_wait_for_a_replica_that_is_down():
    cluster, events = on_disk(), []
    cluster.time_s()
    cluster.lifecycle.crash(cluster.replicas[2])
    cluster.world.on_report = lambda address, event, details: events.append(event)
    deploy(cluster, 0.1)
    cluster.time_s()
    assert (events.count("restarts for a deployment"), events.count("trusts its disk")) == (2, 0)
