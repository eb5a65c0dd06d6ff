"""No timer fires while a replica shuts down: that replica would stop with the call uncommitted, and edited code would replay it."""

import pytest

from stretto.core.node import Ended
from stretto.replication.edits.edit_check import MAX_LEAVING_NS
from support.timed_cluster import SECOND, Cluster


def notify(cluster, member, notice):
    for machine in cluster.replicas:
        if machine.address != member:
            machine.submit(machine.node.on_message, member, notice)


def fires_timers(cluster, without):
    return any(machine.node.leader_time_ns() is not None for machine in cluster.replicas if machine.address != without)


@pytest.mark.parametrize("member", [0, 2], ids=["leader", "follower"])
def test_no_timer_fires_between_the_announcement_of_a_shutdown_and_the_exit(member):
    cluster = Cluster("adaptive")
    assert cluster.replicas[0].node.leader_time_ns() is not None
    notify(cluster, member, Ended(is_leaving=True))
    for _ in range(15):
        cluster.run(0.1)
        assert not fires_timers(cluster, without=member)
    cluster.replicas[member].crash()
    notify(cluster, member, Ended())
    cluster.run(0.2)
    assert fires_timers(cluster, without=member)


def test_timers_resume_if_a_leaving_replica_dies_unnoticed():
    cluster = Cluster("adaptive")
    notify(cluster, 2, Ended(is_leaving=True))
    cluster.replicas[2].crash()
    cluster.run(MAX_LEAVING_NS / SECOND - 0.1)
    assert not fires_timers(cluster, without=2)
    cluster.run(0.2)
    assert fires_timers(cluster, without=2)
