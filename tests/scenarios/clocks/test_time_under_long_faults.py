"""The cluster's time under faults that last half a minute or more. Only then does the steering that a machine misses add up to seconds."""

from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import product
from random import Random

import pytest

from stretto.core.config import Timeouts
from stretto.core.leases import SHORTEST_SAFE_S, reliable_s
from stretto.replication.clocks.samples import origin_of
from stretto.replication.messages import Join
from support.kinds import all_if_thorough
from support.timed_cluster import CUT, HOUR_S, RARE_HEARTBEATS, SECOND, Cluster, Links, deafen


class BusyCluster(Cluster):
    """Clients call all the time. `slew`: the seconds by which the wall clocks are set in each second, in small steps."""

    def __init__(self, *arguments, **settings):
        super().__init__(*arguments, **settings)
        self.call()
        self.links, self.machines = Links(self.world), [*self.replicas, *self.clients]
        self.slew, self.calls, self.idle, self.away = 0, [], list(self.clients), set()

    def work(self, seconds):
        while seconds > 0:
            if self.idle:
                client = self.idle.pop(0)
                client.submit(client.node.call, b"", partial(self.record, client, self.world.now_ns))
            step_s = min(seconds, 0.25)
            self.run(step_s)
            seconds -= step_s
            for replica in self.replicas:
                replica.wall_offset_ns += round(self.slew * step_s * SECOND)

    def record(self, client, called_ns, outcome):
        self.idle.append(client)
        if isinstance(outcome, bytes):
            self.calls.append((called_ns / SECOND, float(outcome), self.world.now_ns / SECOND))

    @contextmanager
    def without(self, replica, *, crashes):
        self.away.add(replica)
        if crashes:
            self.lifecycle.crash(replica)
            yield
            self.lifecycle.restart(replica)
        else:
            incarnation = replica.hold()
            yield
            replica.release(incarnation)
        self.away.remove(replica)

    def check_leases(self):
        """Calls are answered again, and no call could have ended a lease while an earlier caller counted on it."""
        answered = len(self.calls)
        self.work(10)
        assert len(self.calls) > answered
        for (called_s, granted_s, _), (_, ended_s, returned_s) in product(self.calls, repeat=2):
            if ended_s - granted_s >= SHORTEST_SAFE_S:
                assert called_s + reliable_s(ended_s - granted_s) <= returned_s


CASES = product(["leader", "follower", "client"], ["out", "in", "both"], [0.9, 4], ["back", "ahead", "back in steps"])


@pytest.mark.thorough
@pytest.mark.parametrize(("who", "way", "delay_s", "clocks"), all_if_thorough(CASES, ("follower", "out", 4, "back")))
@pytest.mark.grid(in_ci=3)
def test_the_time_does_not_jump_when_a_slow_link_heals(who, way, delay_s, clocks):
    cluster = BusyCluster()
    step_s, cluster.slew = {"back": (-HOUR_S, 0), "ahead": (HOUR_S, 0), "back in steps": (0, -0.08)}[clocks]
    cluster.set_clocks(step_s)
    slow = {"leader": cluster.replicas[0], "follower": cluster.replicas[2], "client": cluster.clients[0]}[who]
    with cluster.links.delayed(slow, cluster.machines, way, delay_s):
        cluster.work(30)
    cluster.check_leases()


def test_a_follower_with_slow_requests_does_not_count_a_pause_of_the_leaders_machine_twice():
    cluster = BusyCluster(timeouts=Timeouts(sync_interval_ms=100, leader_timeout_ms=2_000))
    with cluster.links.delayed(cluster.replicas[2], cluster.machines, "out", 1):
        cluster.work(10)
        cluster.suspend(cluster.replicas[0], 0.6, notices=False)
        cluster.work(3)
    cluster.check_leases()


@pytest.mark.thorough
@pytest.mark.parametrize(("follower", "step_s"), all_if_thorough(product(["away", "slow"], [0, -HOUR_S]), ("away", 0)))
def test_short_pauses_of_the_leaders_machine_do_not_add_up(follower, step_s):
    cluster, random = BusyCluster(timeouts=Timeouts(sync_interval_ms=100, leader_timeout_ms=2_000)), Random(0)
    cluster.set_clocks(step_s)
    for _ in range(60):
        with cluster.links.delayed(cluster.replicas[2], cluster.machines, "out", CUT if follower == "away" else random.choice([1, 1.3])):
            cluster.suspend(cluster.replicas[0], 0.2, notices=False)
            cluster.work(0.9)
    cluster.check_leases()


def some_fault(cluster, random):
    """A pause, a crash or a cut. Only one replica ever crashes: leases do not cover the restart of a majority."""
    replica = random.choice(cluster.replicas)
    if replica not in cluster.away and random.random() < 0.5:
        return cluster.without(replica, crashes=replica is cluster.replicas[0] and random.random() < 0.5)
    others = random.sample(cluster.machines, len(cluster.machines) - random.randrange(4))
    return cluster.links.delayed(replica, others, random.choice(["out", "in", "both", "both"]), CUT)


@pytest.mark.thorough
@pytest.mark.parametrize("seed", all_if_thorough(range(30), 0))
@pytest.mark.release
def test_the_time_does_not_jump_under_random_faults_that_overlap(seed):
    random, faults = Random(seed), []
    name, n = random.choice(["adaptive", "multipaxos"]), random.choice([3, 3, 5])
    cluster = BusyCluster(name, n=n, seed=seed, durability="disk", timeouts=RARE_HEARTBEATS)
    for step in range(30):
        if step % 6 == 0:
            cluster.set_clocks(random.choice([-HOUR_S, -HOUR_S, 0, HOUR_S]))
            cluster.slew = random.choice([0, 0, -0.08])
        elif random.randrange(4) < len(faults):
            faults.pop(random.randrange(len(faults))).close()
        else:
            faults.append(ExitStack())
            faults[-1].enter_context(some_fault(cluster, random))
        cluster.work(random.choice([0, 0.02, 0.3, 1.5, 4, 4, 25]))
    for fault in faults:
        fault.close()
    cluster.check_leases()


@pytest.mark.thorough
def test_a_clock_that_is_corrected_behind_a_cut_link_is_not_reported_as_wrong():
    cluster = BusyCluster(ahead_s=60)
    with cluster.links.delayed(cluster.replicas[2], cluster.replicas[:2], "both", CUT):
        cluster.set_clocks(0)
        cluster.work(12)
        reports = [replica.node.metrics()["clock_offsets_ms"] for replica in cluster.replicas]
    assert reports == [pytest.approx({"0": 0, "1": 0}, abs=1)] * 2 + [{}]


@pytest.mark.thorough
def test_a_leader_does_not_steer_a_time_that_its_followers_do_not_get(monkeypatch):
    cluster = BusyCluster(timeouts=RARE_HEARTBEATS)
    deafen(monkeypatch, cluster.replicas[1:], 0)
    cluster.set_clocks(-HOUR_S)
    cluster.work(30)
    cluster.lifecycle.crash(cluster.replicas[0])
    cluster.check_leases()


@pytest.mark.thorough
def test_a_leader_that_does_not_know_of_its_successor_is_not_confirmed_by_that_ones_follower(monkeypatch):
    """The previous leader believes that it hears from a majority: a replica that says that it is busy names no view."""
    cluster = BusyCluster(timeouts=RARE_HEARTBEATS)
    previous, successor, follower = cluster.replicas
    monkeypatch.setattr(previous.node.detector, "hears_majority", lambda: True)
    with cluster.links.delayed(previous, [successor, *cluster.clients], "both", CUT):
        with cluster.links.delayed(previous, [follower], "both", CUT):
            successor.wall_offset_ns = follower.wall_offset_ns = -HOUR_S * SECOND
            cluster.work(2)
        monkeypatch.setattr(follower.node.view_change, "start_view", previous.node.view_change.start_view)  # it tells of no later view
        cluster.work(30)
        assert (previous.node.view, successor.node.view) == (0, 1)
    cluster.check_leases()


def test_a_cluster_grows_only_when_all_members_that_run_have_the_time(monkeypatch):
    """One without it would be a majority with the new ones."""
    cluster = BusyCluster(timeouts=RARE_HEARTBEATS)
    leader, _, stale = cluster.replicas
    new = [("new", 1), ("new", 2)]
    deafen(monkeypatch, [stale], leader.address)
    cluster.work(5)
    monkeypatch.setattr(leader.node.reconfiguration, "_is_ready", lambda _: True)
    for place in new:
        leader.node.reconfiguration.on_join(cluster.clients[0].address, Join(place, 1))
    assert "do not have the cluster's time" in leader.node.change_members(0, (*leader.node.config.places, *new))


def test_the_members_change_only_when_the_one_that_stays_has_the_time(monkeypatch):
    """It has missed a new origin. Alone, it would go on with its previous time, however far that is ahead."""
    cluster = BusyCluster(timeouts=RARE_HEARTBEATS)
    previous, leader, staying = cluster.replicas
    with monkeypatch.context() as deaf:
        deaf.setattr(staying.node.clock.keeper, "hear", lambda *_: None)
        with monkeypatch.context() as unheard:
            deafen(unheard, [leader], staying.address)
            previous.submit(previous.node.view_change.start_led_by, leader.address, "a test")
            cluster.work(1)
        staying.node.clock.keeper.offset_ns += SECOND // 10  # what slow answers have cost the others
        cluster.work(1)
        assert staying.node.metrics()["time_ahead_s"] is not None, "its time is still fresh"
        assert origin_of(leader.node.clock.keeper.era) != origin_of(staying.node.clock.keeper.era)
        assert "do not have the cluster's time" in leader.node.change_members(0, leader.node.config.places[2:])
    cluster.work(3)
    assert not leader.node.change_members(0, leader.node.config.places[2:])


@pytest.mark.parametrize("fault", all_if_thorough(["crashes", "hangs", "all crash"], "crashes"))
def test_leases_end_on_time_although_the_leader_fails_again_and_again(fault):
    """No call keeps the log's time up meanwhile."""
    cluster = BusyCluster(durability="disk", timeouts=RARE_HEARTBEATS)
    for _ in range(10):
        leader = cluster.replicas[cluster.replicas[0].node.leader]
        with ExitStack() as away:
            for replica in cluster.replicas if fault == "all crash" else [leader]:
                away.enter_context(cluster.without(replica, crashes=fault != "hangs"))
            cluster.run(4)
        cluster.run(1)
    assert cluster.ahead_s() == pytest.approx(0, abs=0.1)


@pytest.mark.thorough
def test_time_lost_in_leader_changes_does_not_come_back(monkeypatch):
    """The follower gets the time over a slow link. Then the leader restarts, and takes that time back over a quick one."""
    monkeypatch.setattr("stretto.replication.views.view_change.ViewChange.fence", lambda self: False)  # or it would not lead again
    cluster = BusyCluster(durability="disk", timeouts=Timeouts(sync_interval_ms=100, leader_timeout_ms=20_000))
    leader, follower, away = cluster.replicas
    incarnation = away.hold()
    for _ in range(30):
        with cluster.links.delayed(leader, [follower], "out", 0.2):
            follower.node.clock._polls = 0  # so it asks often
            follower.submit(lambda *_: follower.node.on_timer("clock"))
            cluster.run(0.6)
            cluster.lifecycle.crash(leader)
            cluster.run(0.2)
        cluster.lifecycle.restart(leader)
        cluster.run(0.1)
    behind_s = cluster.ahead_s()
    assert behind_s < -4
    deafen(monkeypatch, [away], leader.address)
    away.release(incarnation)
    cluster.run(2)
    assert cluster.ahead_s() < behind_s + 0.2
