"""Slow calls delay the replies by which the replicas compare their clocks. That is no reason to change the view."""

from random import Random

import pytest

from stretto.apps.kv import KeyValueStore
from stretto.lab.simulation.world import Costs
from stretto.services.codec import ServiceCodec
from stretto.services.service import newest
from support.timed_cluster import SECOND, Cluster

PUT = ServiceCodec(KeyValueStore).encode("put", (b"key", b"value"))


@pytest.mark.thorough
@pytest.mark.parametrize(("call_ms", "is_follower_down", "seed"), [(280, True, 5), (280, True, 7), (1_000, False, 0)])
def test_slow_calls_change_no_view(call_ms, is_follower_down, seed):
    def call_later(client):
        def done(outcome):
            outcomes.append(outcome)
            call_later(client)

        cluster.world.at(cluster.world.now_ns + random.randrange(1, SECOND), client.submit, lambda *_: client.node.call(PUT, done))

    costs, random, outcomes = Costs(execute_ns=call_ms * 1_000_000), Random(seed), []
    cluster = Cluster("adaptive", machine=lambda: newest(KeyValueStore), durability="disk", multicast=False, costs=costs, seed=seed)
    leader, _, follower = cluster.replicas
    if is_follower_down:
        follower.crash()
    view = leader.node.view
    for client in cluster.clients:
        call_later(client)
    cluster.run(20)
    assert leader.node.view == view
    assert sum(isinstance(outcome, bytes) for outcome in outcomes) >= 10
