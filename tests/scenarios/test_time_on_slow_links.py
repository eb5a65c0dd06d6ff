"""The cluster's time while it is steered, and one machine's messages take seconds in one direction or both."""

from __future__ import annotations

from itertools import product

import pytest
from test_time import HOUR_S, SECOND, Cluster

from kinds import all_if_thorough
from stretto.core.leases import reliable_s


class SlowLinks:
    """A network that adds `delay_ns` to what one machine sends, receives, or both. It takes the place of the world's network."""

    def __init__(self, world, address, way, delay_ns):
        self.network, world._network = world._network, self
        self.at_once, self.address, self.way, self.delay_ns = self.network.at_once, address, way, delay_ns

    def carry(self, leaves_ns, source, destination, size, deliver):
        def delay(receiver, arrives_ns):
            is_slow = self.address in {"out": [source], "in": [receiver], "both": [source, receiver]}[self.way]
            deliver(receiver, arrives_ns + is_slow * self.delay_ns)

        self.network.carry(leaves_ns, source, destination, size, delay)


CASES = product(["leader", "follower", "client"], ["out", "in", "both"], [0.9, 4], [-HOUR_S, HOUR_S])


@pytest.mark.parametrize(("who", "way", "delay_s", "step_s"), all_if_thorough(CASES, ("follower", "out", 4, -HOUR_S)))
def test_the_time_does_not_jump_when_the_link_heals(who, way, delay_s, step_s):
    cluster = Cluster()
    cluster.call()
    cluster.set_clocks(step_s)
    slow = {"leader": cluster.replicas[0], "follower": cluster.replicas[2], "client": cluster.clients[0]}[who]
    links = SlowLinks(cluster.world, slow.address, way, round(delay_s * SECOND))
    for _ in range(30):
        cluster.clients[0].submit(cluster.clients[0].node.call, b"", lambda outcome: None)
        cluster.run(1)
    for _ in range(8):
        called_ns, granted_s = cluster.world.now_ns, float(cluster.call(1))
        links.delay_ns = 0
        cluster.run(1)
        passed_s = float(cluster.call(0)) - granted_s
        assert reliable_s(max(1, passed_s)) <= (cluster.world.now_ns - called_ns) / SECOND
