"""A replica near its memory limit retains less, puts off an upgrade, and drops its state only if the others can do without it."""

import pytest
from acting import MS
from msgspec.structs import replace

from stretto.catalog import protocol
from stretto.core.config import Limits
from stretto.core.memory import UNLIMITED
from stretto.core.node import MEMORY_LOW, TRIM_LOG
from stretto.replication.clients import result_fetch
from stretto.replication.messages import FetchCheckpoint, GetIncarnations, GetResult, IncarnationsReply, Recover, Request
from stretto.replication.reconfig import memory_alarm, upgrade
from stretto.replication.recovery import state_drop, state_transfer
from stretto.replication.rsm import state
from stretto.services import service
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing.stage import Stage
from support.warehouses import LabelledWarehouse, Warehouse

CODEC = ServiceCodec(Warehouse)
BUDGET = 20_000
INTERVAL_NS = 40 * MS


@pytest.fixture(autouse=True)
def small_sizes_and_intervals(monkeypatch):
    monkeypatch.setattr(state, "TRIMMED_LOG_BYTES", 5_000)
    for module, name in (state_drop, "ROUND_NS"), (state_transfer, "ROUND_NS"), (upgrade, "INTERVAL_NS"), (memory_alarm, "TICK_NS"):
        monkeypatch.setattr(module, name, INTERVAL_NS)


class Cluster(Stage):
    def __init__(self, n=3, **options):
        self.code, self.cut_off = Warehouse, set()
        limits = Limits(max_request_bytes=4_096, max_transfer_bytes=4_096)
        super().__init__(protocol("multipaxos"), n, lambda: ServiceMachine(self.code), limits=limits, **options)
        self.caller = self.client()

    def wait(self, duration_ns, keep=lambda flight: True):
        self.run(duration_ns, lambda flight: keep(flight) and not {flight.source, flight.destination} & self.cut_off)

    def do(self, method, *arguments):
        handle = self.call(self.caller, CODEC.encode(method, arguments))
        while handle not in self.results:
            self.wait(MS // 10)
        return self.results[handle]

    def write(self, count=30):
        for key in range(count):
            self.do("put", key, [bytes(2_000)])
        self.wait(15 * MS)

    def limit(self, index, spare_bytes=-1):
        memory = self.ports[index].memory
        memory.retention_bytes, memory.spare_bytes = BUDGET, spare_bytes

    def signal(self, index, timer=TRIM_LOG):
        self.ports[index].set_timer(timer, 1)
        self.wait(MS)

    def leave_behind(self, *followers):
        """Make these followers need a checkpoint, which does not fit beside their states."""
        self.write()
        self.cut_off = set(followers)
        self.write(5)
        for index in range(self.config.n):
            self.limit(index) if index in followers else self.signal(index)
        self.cut_off = set()

    def who_reported(self, beginning):
        return {address for address, event, _ in self.reports if event.startswith(beginning)}


def test_client_fetches_a_result_that_only_a_replica_with_room_has_kept():
    cluster = Cluster(together=True)
    cluster.limit(0)
    cluster.limit(1)
    handles = [cluster.call(cluster.caller, CODEC.encode("numbered_copy", (5_000,))) for _ in range(20)]
    cluster.wait(150 * MS)
    assert [len(CODEC.decode("numbered_copy", cluster.results[handle])) for handle in handles] == [5_000] * 20
    assert [replica.results.held_bytes // 5_000 for replica in cluster.replicas] == [3, 3, 20]


def test_client_sends_no_request_while_many_unrepeatable_results_are_on_their_way(monkeypatch):
    monkeypatch.setattr(result_fetch, "_MAX_BACKLOG_BYTES", 4_000)
    cluster = Cluster()
    cluster.write(1)
    cluster.call(cluster.caller, CODEC.encode("numbered_copy", (5_000,)))
    cluster.settle(lambda flight: not isinstance(flight.message, GetResult))
    later = cluster.call(cluster.caller, CODEC.encode("remove", (0, 1)))
    assert not cluster.waiting(Request)
    cluster.wait(100 * MS)
    assert isinstance(cluster.results[later], bytes)


def test_events_and_pending_requests_take_at_most_half_of_the_budget():
    cluster = Cluster()
    cluster.limit(0)
    leader = cluster.replicas[0]
    for _ in range(20):
        cluster.do("announce", 1)
    assert 0 < len(leader.events.history) < 10
    assert 0 < sum(leader.pending.add(Request(99, session, 1, 0, 0, (bytes(1_000),))) for session in range(1, 20)) < 10


def test_trimming_counts_the_results_of_small_calls():
    cluster = Cluster()
    for _ in range(20):
        cluster.do("numbered_copy", 1_000)
    cluster.signal(0)
    log = cluster.replicas[0].state.log
    assert log.last - log.start <= 5


@pytest.mark.parametrize(("spare_bytes", "writes", "goes_on"), [(-1, 10, False), (-1, 1, True), (1, 10, True)])
def test_reader_of_a_checkpoint_starts_over_only_if_writes_exhaust_the_memory(spare_bytes, writes, goes_on):
    cluster = Cluster()
    cluster.write(10)
    cluster.signal(0)
    checkpoints = cluster.replicas[0].state.checkpoints
    checkpoints.read("backup", checkpoints.newest, b"", 100)
    cluster.limit(0, spare_bytes)
    cluster.write(writes)
    cluster.signal(0)
    assert ("backup" in checkpoints.readers) == goes_on


def test_idle_replica_releases_the_checkpoint_of_a_reader_that_has_left(monkeypatch):
    monkeypatch.setattr(state_transfer, "_MAX_TIMEOUT", 4)
    cluster = Cluster()
    cluster.write(10)
    cluster.signal(0)
    leader = cluster.replicas[0]
    leader.transfer.on_fetch_checkpoint(2, FetchCheckpoint(1, b"", b"", 100))
    cluster.signal(0)
    assert leader.state.checkpoints.readers
    cluster.wait(10 * int(cluster.config.timeouts.retransmit_ms * MS))
    cluster.signal(0)
    assert not leader.state.checkpoints.readers


def test_alarm_limits_the_sessions_while_it_lasts(monkeypatch):
    monkeypatch.setattr(memory_alarm, "EXTRA_SESSIONS", 2)
    cluster = Cluster()
    cluster.signal(1, MEMORY_LOW)
    cluster.wait(INTERVAL_NS)
    for _ in range(5):
        cluster.caller = cluster.client()
        cluster.do("remove", 0, 1)
    assert cluster.replicas[0].metrics()["sessions"] == 2
    cluster.crash(2)
    cluster.wait(4 * INTERVAL_NS)
    assert cluster.replicas[0].state.configuration.max_sessions == Limits().max_sessions


def test_upgrade_waits_until_every_replica_has_memory_for_the_conversion():
    cluster = Cluster(durable=True)
    cluster.write()
    cluster.code = LabelledWarehouse
    for index in range(3):
        cluster.crash(index)
        cluster.restart(index)
    cluster.limit(2, spare_bytes=50_000)
    cluster.wait(4 * INTERVAL_NS)
    assert cluster.replicas[0].metrics()["version"] == 1
    assert 10_000 < cluster.replicas[2].metrics()["upgrade_missing_bytes"] < 70_000
    cluster.do("remove", 0, 20)
    cluster.wait(3 * INTERVAL_NS)
    assert cluster.replicas[0].metrics()["version"] == 2


def test_shallow_upgrade_needs_a_large_stack_only_at_cluster_version_1(monkeypatch):
    machine = ServiceMachine(LabelledWarehouse)
    machine.set_cluster_version(1)
    assert (machine.upgrade_bytes(is_virtual=True), machine.upgrade_bytes(is_virtual=False)) == (service.STACK_BYTES, 0)
    machine.set_cluster_version(2)
    monkeypatch.delattr(service, "on_own_stack")
    machine.change_version(2, 0, 0)
    assert machine.version == 2


def test_follower_without_room_for_a_checkpoint_drops_its_state_and_recovers_with_a_new_incarnation():
    cluster = Cluster()
    incarnation = cluster.replicas[2].group.incarnation
    cluster.leave_behind(2)
    cluster.wait(INTERVAL_NS)
    assert cluster.who_reported("drops its state") == {2}
    recovered = cluster.restart(2)
    cluster.limit(2)
    assert recovered.standing is None
    cluster.wait(3 * INTERVAL_NS)
    assert recovered.standing.incarnation > incarnation
    assert recovered.state.snapshot() == cluster.replicas[0].state.snapshot()


@pytest.mark.parametrize("obstacle", ["peer is down", "peer has no state", "it has a disk"])
def test_follower_keeps_its_state_and_waits_for_memory(obstacle):
    cluster = Cluster(durable=obstacle == "it has a disk")
    cluster.leave_behind(2)
    if obstacle != "it has a disk":
        cluster.crash(1)
    if obstacle == "peer has no state":
        cluster.restart(1)
    cluster.wait(3 * INTERVAL_NS, lambda flight: not isinstance(flight.message, Recover))
    assert not cluster.who_reported("drops its state")
    assert 2 not in cluster.who_reported("checkpoint installed")
    cluster.limit(2, UNLIMITED)
    cluster.wait(6 * INTERVAL_NS)
    assert 2 in cluster.who_reported("checkpoint installed")


def test_two_followers_without_room_do_not_count_on_each_other():
    """One of five is down. If both dropped their states, only two would be left."""
    cluster = Cluster(5)
    cluster.leave_behind(3, 4)
    cluster.crash(2)
    asked = []
    while cluster.who_reported("lacks memory") != {3, 4}:
        assert cluster.now_ns < 1_000 * MS
        cluster.wait(MS, lambda flight: asked.append(flight) if isinstance(flight.message, GetIncarnations) else True)
    cluster.in_flight += asked
    cluster.deliver(GetIncarnations)
    assert cluster.deliver(IncarnationsReply) >= 6
    assert not cluster.who_reported("drops its state")


def test_cluster_heals_if_a_member_restarts_while_a_follower_waits_for_memory():
    """The restarted one must not take the waiting one's old checkpoint, beside which it would have no room for the leader's."""
    cluster = Cluster()
    cluster.write()
    cluster.signal(1)
    cluster.leave_behind(1)
    cluster.crash(2)
    for _ in range(12):
        cluster.wait(INTERVAL_NS)
        for index in {1, 2} - cluster.nodes.keys():
            cluster.restart(index)
            cluster.limit(index)
    assert cluster.who_reported("drops its state") == {1}
    assert all(replica.state.snapshot() == cluster.replicas[0].state.snapshot() for replica in cluster.replicas)


@pytest.mark.parametrize(("rounds", "in_service", "drops"), [(0, True, True), (2, True, False), (0, False, False)])
def test_follower_drops_its_state_only_on_recent_replies_of_members_in_service(rounds, in_service, drops):
    cluster, replies = Cluster(), []
    cluster.leave_behind(2)
    while len(replies) < 2:
        assert cluster.now_ns < 1_000 * MS
        cluster.wait(MS, lambda flight: replies.append(flight) if isinstance(flight.message, IncarnationsReply) else True)
    cluster.cut_off = {2}
    cluster.wait(rounds * INTERVAL_NS)
    for reply in replies:
        cluster.replicas[2].on_message(reply.source, replace(reply.message, in_service=in_service))
    assert (cluster.ports[2].stopped is not None) == drops
