"""The leader of the adaptive protocol orders requests itself while its syncs take several round trips, and commits them in groups."""

from statistics import median
from types import SimpleNamespace

import pytest

from stretto.catalog import protocol
from stretto.core.sync_times import SAMPLES, SyncTimes
from stretto.lab.simulation.disk import DiskTimes
from stretto.lab.simulation.network import Delay, Links
from stretto.lab.simulation.run import Simulation
from stretto.lab.simulation.spec import SimulationSpec
from stretto.protocols.adaptive.disks import DiskMonitor
from stretto.protocols.adaptive.group_commit import MIN_OPERATIONS, GroupCommit
from stretto.protocols.adaptive.pauses import MAX_CALLS_PER_S
from stretto.protocols.adaptive.reordering import LOAD_INTERVAL_NS
from stretto.replication.messages import Request
from stretto.replication.part import Shared
from stretto.replication.pending import PendingRequests
from stretto.testing import RecordingPort
from support.hosting import local_config

US, MS, SECOND = 10**3, 10**6, 10**9


def test_a_few_long_syncs_do_not_make_a_disk_slow():
    times, medians = SyncTimes(), []
    for _ in range(SAMPLES):
        times.add(9 * MS)
        medians.append(times.median_ns)
    assert medians == [0] * 7 + [9 * MS] * 8


@pytest.mark.parametrize(("round_trip_us", "syncs_us"), [(50, (740, 760, 510, 490)), (1_000, (2_900, 3_100, 2_100, 1_900))])
def test_the_slow_path_begins_at_three_round_trips_and_ends_at_two(round_trip_us, syncs_us):
    monitor, orders = DiskMonitor(), []
    for sync_us in syncs_us:
        monitor.decide(sync_us * US, round_trip_us * US, 0, 0, 0)
        orders.append(monitor.needs_slow_path)
    assert orders == [False, True, True, False]


def test_a_leader_with_too_many_requests_does_not_order_for_its_disk():
    monitor = DiskMonitor()
    monitor.decide(2 * MS, 0, 0, 0, 0)
    assert monitor.needs_slow_path
    monitor.decide(2 * MS, 0, 0, 2 * MAX_CALLS_PER_S, SECOND)
    assert not monitor.needs_slow_path


@pytest.mark.parametrize(("distance_ms", "requests_per_s", "orders"), [(4, 600, True), (4, 400, False), (5, 600, False)])
def test_a_round_trip_may_include_two_syncs_while_the_disk_never_rests(distance_ms, requests_per_s, orders):
    monitor = DiskMonitor()
    for second in range(2):
        monitor.decide(2 * MS, distance_ms * MS, 0, second * requests_per_s, second * SECOND)
    assert monitor.needs_slow_path == orders


def simulation(sync_us, order="auto", **options):
    disk, links = DiskTimes(Delay("constant", sync_us * US)), Links(Delay("uniform", 95 * US, 5 * US))
    spec = SimulationSpec("adaptive", links=links, order=order, durability="disk", disk=disk, **options)
    return Simulation(spec, protocol("adaptive"))


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("sync_us", "busy_us", "order", "orders"), [(2_000, 0, "auto", True), (300, 2_000, "auto", False), (2_000, 0, "arrival", False)]
)
def test_the_leader_orders_for_slow_syncs_but_not_for_busy_cores(sync_us, busy_us, order, orders):
    run = simulation(sync_us, order, sessions=1, think_ns=10 * MS)
    for index in range(3):
        run.world.machines[index].slowdown_ns = busy_us * US
    run.load.begin(100_000)
    run.world.run(SECOND // 2, 10**8)
    metrics = run.world.machines[0].node.metrics()
    assert metrics["orders_for_disks"] == orders
    assert metrics["slow_path"] or not orders


@pytest.mark.thorough
def test_the_fast_path_returns_when_the_disk_is_fast_again():
    run = simulation(2_000, sessions=1, think_ns=5 * MS)
    run.load.begin(100_000)
    run.world.run(SECOND // 2, 10**8)
    assert run.world.machines[0].node.metrics()["slow_path"]
    for index in range(3):
        run.world.machines[index].disk.slowdown = 0.1
    run.world.run(2 * SECOND, 10**8)
    assert not run.world.machines[0].node.metrics()["slow_path"]


@pytest.mark.thorough
def test_callers_in_a_closed_loop_share_one_sync():
    """Without group commit they form two groups, and each write takes two syncs."""
    run = simulation(2_000, clients=8, sessions=8, think_ns=50 * US)
    run.load.begin(100_000)
    run.world.run(LOAD_INTERVAL_NS + SECOND // 4, 10**8)
    assert median(run.load.latencies_ns[-200:]) < 3 * MS


class Leader:
    """The group commit of a leader whose syncs take 2.5 ms. `accepted`: the requests that it has released."""

    def __init__(self):
        self.port, self.accepted, self.session = RecordingPort(), [], 0
        self.port.sync_ns = 2_500 * US
        self.state = SimpleNamespace(log=SimpleNamespace(last=0), committed=0)
        self.pending = PendingRequests(100, self.accepted.append)
        self.part = GroupCommit(Shared(self.port, local_config(3), None, self.state, self.pending))

    def on_timer(self, name):
        self.part.timers[name]()

    def begin_round(self, operations, commits=True):
        self.state.log.last += 1
        self.part.on_round(operations)
        if commits:
            self.commit()

    def commit(self):
        self.state.committed = self.state.log.last
        self.part.on_committed()

    def holds(self, operations=1):
        self.session += 1
        is_held = self.part.hold(Request(1 << 20, self.session, 1, 0, 0, (b"",) * operations))
        self.port.end_burst(self)
        return is_held

    def wait(self, duration_ns):
        self.port.advance(duration_ns)
        if self.port.timers.get("group commit", 1 << 62) <= self.port.now_ns:
            del self.port.timers["group commit"]
            self.on_timer("group commit")
        self.part.check_invariants()


def test_requests_are_held_until_nearly_all_callers_of_a_round_are_back():
    leader = Leader()
    leader.begin_round(8, commits=False)
    assert leader.holds(8)
    leader.commit()
    assert (leader.holds(6), leader.accepted) == (True, [])
    leader.holds(1)
    assert [request.session for request in leader.accepted] == [1, 2, 3]
    assert not leader.holds()


@pytest.mark.parametrize(("commits", "wait_ms"), [(True, 1), (False, 5)])
def test_the_wait_ends_soon_after_the_commit_or_after_two_syncs_without_one(commits, wait_ms):
    leader = Leader()
    leader.begin_round(8, commits)
    leader.holds()
    leader.wait(wait_ms * MS - 1)
    assert not leader.accepted
    leader.wait(1)
    assert leader.accepted


@pytest.mark.parametrize(("operations", "idle_ms"), [(MIN_OPERATIONS - 1, 0), (100, 1)])
def test_a_write_is_not_held_if_nobody_is_expected(operations, idle_ms):
    leader = Leader()
    leader.begin_round(operations)
    leader.wait(idle_ms * MS)
    assert not leader.holds()


def test_waits_for_callers_that_do_not_come_become_rare():
    leader, waits = Leader(), []
    for number in range(1_000):
        leader.begin_round(8)
        if leader.holds(4):
            waits.append(number)
        leader.wait(MS)
    assert waits == [0, 2, 6, 14, 30, 62, 126, 254, 510, 766]


def test_held_requests_become_pending_when_the_view_ends():
    leader = Leader()
    leader.begin_round(8)
    leader.holds()
    leader.part.leave_view()
    leader.wait(SECOND)
    assert ([request.session for request in leader.pending], leader.accepted) == ([1], [])
