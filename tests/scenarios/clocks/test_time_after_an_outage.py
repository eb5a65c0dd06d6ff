"""The cluster's time when replicas meet again after their clocks have drifted apart, and the network changes at the worst moments.

Calls would hit few of these moments. So the test looks at every time that a replica would give to a client.
"""

from itertools import permutations, product
from random import Random

import pytest
from msgspec.structs import replace

from stretto.core.leases import MARGIN_S, SHARE
from stretto.lab.simulation.world import EPOCH_NS
from stretto.replication.clocks.cluster_time import Timekeeper
from stretto.replication.messages import OPEN_SESSION, GetTime, Request
from stretto.replication.recovery.stale_disk import Resumption
from support.kinds import all_if_thorough
from support.timed_cluster import CUT, HOUR_S, RARE_HEARTBEATS, SECOND, Cluster, Links, deafen

OUTAGE_S = 200
NO_SUSPICION = replace(RARE_HEARTBEATS, leader_timeout_ms=20_000)


class WatchedCluster(Cluster):
    """`told`: the true time and the cluster's time, in seconds, of each reply that a client could have got."""

    def __init__(self, *arguments, timeouts=RARE_HEARTBEATS, **settings):
        super().__init__(*arguments, timeouts=timeouts, **settings)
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
        """All replicas sleep, and the clocks of one run fast. The world's time skips that, so `told` starts over."""
        for replica in self.replicas:
            replica.slept_ns += round(OUTAGE_S * SECOND * (1.019 if replica is fast else 1))
        self.told.clear()

    def ask(self, replica):
        replica.arrive(self.clients[1].address, [GetTime(0)])

    def connect(self, replicas):
        """Only these hear each other."""
        cut = {(one.address, other.address) for one, other in permutations(self.replicas, 2) if not {one, other} <= set(replicas)}
        self.links.faults = [(cut, CUT)]

    def lead(self, replica):
        while not (replica.node.group.is_leader and replica.node.group.accepting):
            replica.submit(replica.node.view_change.start_led_by, replica.address, "a test")
            self.run(0.1)

    def serve(self, replica):
        """Let a replica lead, and give it the time to share its time."""
        self.lead(replica)
        for _ in range(3):
            self.ask(replica)
            self.run(0.2)

    def run_until(self, changes, seconds):
        """Stop as soon as replicas have changed their view or their time this often."""
        self.changes = changes
        self.run(seconds)

    def check_told(self):
        """The time never goes back, which would leave timestamps ahead of it; and it gains no more than holders allow for."""
        highest_s, slowest_s = -float("inf"), float("inf")
        for true_s, told_s in self.told:
            highest_s, slowest_s = max(highest_s, told_s), min(slowest_s, SHARE * told_s - true_s)
            assert told_s >= highest_s - MARGIN_S
            assert SHARE * told_s - true_s <= slowest_s + MARGIN_S


@pytest.mark.thorough
@pytest.mark.parametrize("seed", all_if_thorough(range(100), 32))
@pytest.mark.release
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


def lose_the_time(name, n):
    """The leader restarts, and meets only followers that were away with slow clocks. So the time goes back by 38 s.

    Returns the cluster, those followers, the ones that are cut off with the previous time, and a
    request with a timestamp of that time.
    """
    cluster = WatchedCluster(name, n=n, durability="disk", timeouts=NO_SUSPICION)
    leader, *followers = cluster.replicas
    slow, witnesses = followers[: n // 2], followers[n // 2 :]
    cluster.connect([leader, *witnesses])
    cluster.run(1)
    for machine in (*cluster.replicas, *cluster.clients):
        machine.slept_ns += (1_962 if machine in slow else 2_000) * SECOND
    cluster.run(4)
    stamp_ns = leader.boot_ns + leader.node.clock.keeper.offset_ns
    cluster.lifecycle.crash(leader)
    cluster.connect([leader, *slow])
    cluster.lifecycle.restart(leader)
    return cluster, slow, witnesses, Request(cluster.clients[2].address, OPEN_SESSION, 1 << 20, stamp_ns, 0, ())


CASES = product(["adaptive", "speculative", "multipaxos", "fastpaxos"], [3, 5], ["a witness", "another"], ["before", "after"])
QUICK = ("adaptive", 3, "a witness", "before"), ("adaptive", 5, "another", "before"), ("multipaxos", 3, "a witness", "after")


@pytest.mark.sampled
@pytest.mark.parametrize(("name", "n", "leads", "arrives"), all_if_thorough(CASES, *QUICK))
def test_replicas_that_were_away_let_no_timestamp_from_before_the_time_went_back_into_the_log(name, n, leads, arrives, monkeypatch):
    """The request reaches them before or after they take part in a view again. They hear of the present time only later."""
    cluster, slow, witnesses, request = lose_the_time(name, n)
    cluster.run(0.5)
    called_ns, granted_s = cluster.world.now_ns, cluster.time_s(1)
    assert EPOCH_NS + granted_s * SECOND < request.time_ns - 30 * SECOND
    leader = witnesses[0] if leads == "a witness" else slow[0]
    with monkeypatch.context() as deaf:
        for replica in cluster.replicas:
            deafen(deaf, witnesses, replica.address)
        for moment in ("before", "after"):
            for witness in witnesses * (moment == arrives):
                witness.arrive(request.client, [request])
            cluster.run(0.01)
            cluster.connect([slow[0], *witnesses])
            cluster.lead(leader)
    cluster.connect(cluster.replicas)
    cluster.run(1)
    assert cluster.time_s(1) - granted_s < (cluster.world.now_ns - called_ns) / SECOND / SHARE


@pytest.mark.parametrize("restarted", [1, 3])
def test_a_restarted_leader_takes_the_time_over_in_a_new_view(restarted, monkeypatch):
    """Its peers name no view, like peers without a vote. Otherwise every restart starts a new one."""
    on_reply = Resumption.on_written_reply
    monkeypatch.setattr(Resumption, "on_written_reply", lambda self, source, reply: on_reply(self, source, replace(reply, view=None)))
    monkeypatch.setattr("stretto.replication.views.view_change.ViewChange.fence", lambda self: False)  # as on the fast path
    cluster = WatchedCluster(durability="disk", timeouts=NO_SUSPICION)
    for replica in cluster.replicas[:restarted]:
        cluster.lifecycle.crash(replica)
    for replica in cluster.replicas[:restarted]:
        cluster.lifecycle.restart(replica)
    assert isinstance(cluster.call(), bytes)
    assert cluster.replicas[0].node.view == 3


def test_a_follower_does_not_bring_back_a_timestamp_from_the_pause_of_its_leader(monkeypatch):
    """The leader's machine runs on beside the other follower, which has missed its origin. So the time goes back by the pause."""
    cluster = WatchedCluster("adaptive", timeouts=NO_SUSPICION)
    other, leader, witness = cluster.replicas
    with monkeypatch.context() as deaf:
        deafen(deaf, [other], leader.address)
        cluster.lead(leader)
    cluster.connect([leader, other])
    cluster.suspend(leader, 7, notices=False)
    stamp_ns = witness.boot_ns + witness.node.clock.keeper.offset_ns - SECOND
    cluster.run(0.5)
    called_ns, granted_s = cluster.world.now_ns, cluster.time_s(1)
    assert EPOCH_NS + granted_s * SECOND < stamp_ns - 4 * SECOND
    witness.arrive(cluster.clients[2].address, [Request(cluster.clients[2].address, OPEN_SESSION, 1 << 20, stamp_ns, 0, ())])
    cluster.connect([other, witness])
    cluster.lead(witness)
    assert cluster.time_s(1) - granted_s < (cluster.world.now_ns - called_ns) / SECOND / SHARE


@pytest.mark.parametrize("seed", all_if_thorough(range(100), 19, 20))
def test_the_time_stays_while_one_replica_restarts_and_wall_clocks_are_set(seed):
    """The restarted replica has forgotten which origin is the latest, and meets the others one after another."""
    random = Random(seed)
    cluster = WatchedCluster(random.choice(["adaptive", "multipaxos"]), durability="disk", seed=seed)
    for _ in range(3):
        cluster.connect(cluster.replicas)
        cluster.run_until(0, seconds=4)
        forgetful, *others = random.sample(cluster.replicas, 3)
        for other in others:
            cluster.lifecycle.crash(forgetful)
            cluster.connect([forgetful, other])
            cluster.lifecycle.restart(forgetful)
            if random.random() < 0.5:
                random.choice(cluster.replicas).wall_offset_ns = random.choice([-HOUR_S, 0, HOUR_S]) * SECOND
            cluster.ask(other)
            cluster.run_until(0, seconds=1.2)
    assert cluster.told
    cluster.check_told()


@pytest.mark.thorough
def test_a_leader_does_not_keep_its_origin_after_another_has_led(monkeypatch):
    """Replica 2 has drifted ahead, and nobody gets its time. Replica 1 has only the first era of replica 0, which is before that of 2."""
    cluster, hear, links = WatchedCluster(n=5, timeouts=NO_SUSPICION), Timekeeper.hear, set()
    cluster.lead(cluster.replicas[4])
    cluster.sleep_with(cluster.replicas[2])
    monkeypatch.setattr(Timekeeper, "hear", lambda keeper, *told: (told[0], keeper._group.index) in links and hear(keeper, *told))
    for leader, heard, hearing in (0, (1, 3), (1,)), (2, (3, 4), ()), (0, (1, 3), (3,)), (2, (1, 4), (1, 4)):
        links = {(other, leader) for other in heard} | {(leader, other) for other in hearing}
        cluster.serve(cluster.replicas[leader])
    assert cluster.told
    cluster.check_told()


def test_a_time_that_was_taken_over_and_never_shared_does_not_outlast_a_restart(monkeypatch):
    """It has drifted ahead of the wall clocks, which are right. The only replica that knows of the present time forgets it."""
    cluster = WatchedCluster(durability="disk", timeouts=NO_SUSPICION)
    first, drifted, forgetful = cluster.replicas
    cluster.sleep_with(drifted)
    drifted.wall_offset_ns -= drifted.slept_ns - first.slept_ns
    with monkeypatch.context() as deaf:
        cluster.connect([drifted, forgetful])
        deafen(deaf, [forgetful], drifted.address)
        cluster.serve(drifted)
    cluster.connect([first, forgetful])
    cluster.serve(forgetful)
    served = len(cluster.told)
    cluster.lifecycle.crash(forgetful)
    cluster.connect([drifted, forgetful])
    cluster.lifecycle.restart(forgetful)
    cluster.serve(forgetful)
    assert 0 < served < len(cluster.told)
    cluster.check_told()


@pytest.mark.parametrize("leader_s", [0, 5])
def test_replicas_that_end_a_long_operation_one_after_the_other_keep_their_view(leader_s):
    cluster = Cluster(timeouts=replace(NO_SUSPICION, client_retransmit_ms=20))
    cluster.call()
    leader, view = cluster.replicas[0], cluster.replicas[0].node.view
    for replica, seconds in zip(cluster.replicas, [leader_s, 5.3, 5.35], strict=True):
        cluster.world.at(cluster.world.now_ns + round(seconds * SECOND), replica.release, replica.hold())
    cluster.run(5.1)
    assert cluster.ahead_s() == pytest.approx(0, abs=0.2)
    assert leader.node.view == view
