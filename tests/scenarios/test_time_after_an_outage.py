"""The cluster's time when replicas meet again after their clocks have drifted apart, and the network changes at the worst moments.

Calls would hit few of these moments. So the test looks at every time that a replica would give to a client.
"""

from __future__ import annotations

from itertools import permutations
from random import Random

import pytest
from test_time import HOUR_S, SECOND, Cluster
from test_time_under_long_faults import CUT, RARE_HEARTBEATS, Links

from kinds import all_if_thorough
from stretto.core.leases import MARGIN_S, SHARE
from stretto.replication.messages import GetTime

OUTAGE_S = 200


class WatchedCluster(Cluster):
    """`told`: the true time and the cluster's time, in seconds, of each answer that a client could have got."""

    def __init__(self, *arguments, **settings):
        super().__init__(*arguments, timeouts=RARE_HEARTBEATS, **settings)
        self.call()
        self.links, self.told, self.seen, self.changes = Links(self.world), [], {}, 0
        self.world.watch = self.look

    def look(self, machine):
        if machine not in self.replicas:
            return
        clock = machine.node.clock
        if clock._serves_clients():
            self.told.append((self.world.now_ns / SECOND, (machine.boot_ns + clock.keeper.offset_ns) / SECOND))
        state = machine.node.view, clock.keeper.era, clock._serves_clients()
        if state != self.seen.get(machine):
            self.seen[machine], self.changes = state, self.changes - 1
            if not self.changes:
                self.world.stop()

    def sleep_with(self, fast):
        """All replicas sleep, and the clocks of one run fast. The world's time skips that, so `told` begins anew."""
        for replica in self.replicas:
            replica.slept_ns += round(OUTAGE_S * SECOND * (1.019 if replica is fast else 1))
        self.told.clear()

    def ask(self, replica):
        replica.arrive(self.clients[1].address, [GetTime(0)])

    def connect(self, replicas):
        """Only these hear each other."""
        cut = {(one.address, other.address) for one, other in permutations(self.replicas, 2) if not {one, other} <= set(replicas)}
        self.links.faults = [(cut, CUT)]

    def run_until(self, changes, seconds):
        """Stop as soon as replicas have changed their view or their time this often."""
        self.changes = changes
        self.run(seconds)

    def check_told(self):
        """The time never goes back, which would leave stamps ahead of it; and it gains no more than holders allow for."""
        highest_s, slowest_s = -float("inf"), float("inf")
        for true_s, told_s in self.told:
            highest_s, slowest_s = max(highest_s, told_s), min(slowest_s, SHARE * told_s - true_s)
            assert told_s >= highest_s - MARGIN_S
            assert SHARE * told_s - true_s <= slowest_s + MARGIN_S


@pytest.mark.parametrize("seed", all_if_thorough(range(100), 32))
def test_the_time_neither_jumps_nor_goes_back_while_partitions_follow_an_outage(seed):
    random = Random(seed)
    cluster = WatchedCluster(random.choice(["adaptive", "multipaxos"]), n=random.choice([3, 3, 5]), seed=seed)
    replicas = cluster.replicas
    for _ in range(10):
        cluster.connect(replicas)
        cluster.run_until(0, seconds=1)
        cluster.sleep_with(random.choice(replicas))
        for _ in range(4):
            for replica in random.sample(replicas, random.randint(1, len(replicas))):
                cluster.ask(replica)
            cluster.run_until(random.randrange(6), seconds=1.5)
            cluster.connect(random.sample(replicas, len(replicas) // 2 + 1))
            if random.random() < 0.2:
                random.choice(replicas).wall_offset_ns = random.choice([-HOUR_S, 0]) * SECOND
        cluster.check_told()
    cluster.connect(replicas)
    cluster.run_until(0, seconds=5)
    assert isinstance(cluster.call(), bytes)


@pytest.mark.parametrize("changes", range(1, 4))
def test_a_leader_whose_clock_has_drifted_ahead_is_cut_off_as_soon_as_it_has_heard_all(changes):
    cluster = WatchedCluster()
    leader, *followers = cluster.replicas
    cluster.sleep_with(leader)
    cluster.ask(leader)
    cluster.run_until(changes, seconds=1)
    cluster.connect(followers)
    cluster.run_until(0, seconds=3)
    assert cluster.told
    cluster.check_told()
