"""A query that reads the time needs no log entry if the log's time and the replicas' present time give the same result."""

from functools import partial

import msgspec
import pytest

from stretto import query
from stretto.batteries import Records
from stretto.core.state_machine import Wrapper
from stretto.core.timers import hold_call
from stretto.lab.models.reminders import Reminders
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from support.timed_cluster import CUT, HOUR_S, PROTOCOLS, SECOND, Cluster, Links


class Sessions(Records):
    @query
    def is_before(self, time_ns: int) -> bool:
        return self.now_ns < time_ns

    @query
    def has_aged(self, key: str, ttl_s: int) -> bool:
        """Divides by zero at the time of the record's write."""
        return 1 / (self.now_ns + ttl_s * SECOND - self.records[key].ends_ns) > 0

    @query
    def draw_after(self, time_ns: int) -> float | None:
        return self.random.random() if self.now_ns > time_ns else None


CODEC = ServiceCodec(Sessions)
READ = CODEC.encode("read_record", ("session",))


class WithSession(Cluster):
    """A record has just been written, and expires in ten seconds."""

    def __init__(self, name="adaptive", machine=ServiceMachine):
        super().__init__(name, machine=partial(machine, Sessions))
        self.make("write_record", "session", b"value", None, 10_000)

    def make(self, method, *arguments):
        """Returns the call's result, and how many log entries it took."""
        outcomes, machine, log = [], self.clients[0], self.replicas[0].node.state.log
        before = log.last
        machine.submit(lambda *_: machine.node.call(CODEC.encode(method, arguments), outcomes.append, reads=CODEC.reads(method)))
        self.run(0.1)
        return CODEC.decode(method, outcomes[0]), log.last - before

    def read(self):
        record, entries = self.make("read_record", "session")
        return record and record.value, entries


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
def test_only_the_first_read_after_an_expiry_takes_a_log_entry(name):
    cluster = WithSession(name)
    assert cluster.read() == (b"value", 0)
    cluster.run(9)  # the cluster quiesces
    assert cluster.read() == (b"value", 0)
    cluster.run(1)
    assert [cluster.read() for _ in range(3)] == [(None, 1), (None, 0), (None, 0)]


def test_a_query_whose_own_body_names_the_time_needs_no_log_entry():
    assert WithSession().make("is_before", 1 << 62) == (True, 0)


def test_a_result_that_changes_with_the_time_is_that_of_an_operation():
    cluster = WithSession()
    cluster.run(4)
    (_, left_ms), entries = cluster.make("present_record", "session")
    assert (left_ms, entries) == (pytest.approx(5_900, abs=20), 1)


def test_no_replica_shows_an_expiry_that_the_log_has_not_reached():
    """A renewal with an earlier timestamp may be on its way, and would still find the record."""
    cluster = WithSession()
    cluster.run(10)
    assert [replica.node.queries.query(READ) for replica in cluster.replicas] == [None] * 3


def test_an_exception_at_the_logs_time_is_no_mistake_of_the_service():
    cluster, mistakes = WithSession(), []
    for replica in cluster.replicas:
        replica.node.state.machine.on_mistake = lambda error, location: mistakes.append(error)
    assert (cluster.make("has_aged", "session", 10), mistakes) == ((True, 1), [])


def test_a_replica_whose_machine_was_paused_declines_a_query_that_reads_the_time():
    """Its clocks have stood still past the expiry, and it has had no chance yet to ask the others."""
    cluster = WithSession()
    paused = cluster.replicas[2]
    assert paused.node.queries.query(READ) is not None
    paused.wall_offset_ns += HOUR_S * SECOND
    assert paused.node.queries.query(READ) is None


def test_a_replica_that_is_cut_off_for_long_declines_only_queries_that_read_the_time():
    cluster = WithSession()
    alone = cluster.replicas[2]
    with Links(cluster.world).delayed(alone, cluster.replicas[:2], "both", CUT):
        cluster.run(3.1)
    assert alone.node.queries.query(READ) is None
    assert alone.node.queries.query(CODEC.encode("read_record", ("other",))) is not None


def test_the_present_time_of_a_follower_is_not_behind_a_leader_that_steers():
    cluster = WithSession()
    cluster.set_clocks(HOUR_S)
    for _ in range(30):
        cluster.read()
        leader = cluster.replicas[0]
        leader.node.clock.keeper.steer(leader.boot_ns)
        leader_ns = leader.boot_ns + leader.node.clock.keeper.offset_ns
        assert all(0 <= follower.node.clock.present_ns() - leader_ns + 100_000 < 0.1 * SECOND for follower in cluster.replicas[1:])


def test_a_query_has_no_time_before_the_log_has_one():
    assert ServiceMachine(Sessions).query_at(CODEC.encode("is_before", (1,)), 0) == (None, False)


def test_a_time_that_one_query_was_given_is_not_that_of_the_next():
    machine, operation = ServiceMachine(Sessions), CODEC.encode("is_before", (2,))
    assert machine.query_at(operation, 1) == (msgspec.msgpack.encode(True), True)
    assert machine.query(operation) is None


@pytest.mark.parametrize("operation", [ServiceCodec(Reminders).encode("remind", (1, 1.0, None)), hold_call("reminders", is_held=True)])
def test_a_query_with_a_time_changes_no_timer(operation):
    machine = ServiceMachine(Reminders)
    before = machine.snapshot()
    assert machine.query_at(operation, SECOND)[0] is None
    assert machine.snapshot() == before


OTHER = CODEC.encode("read_record", ("other",))


def aliased(operation):
    return READ if operation == OTHER else operation


class AliasingWrapper(Wrapper):
    def __init__(self, service):
        super().__init__(ServiceMachine(service))

    def execute(self, operation, time_ns, entropy):
        return self._machine.execute(aliased(operation), time_ns, entropy)

    def query(self, operation):
        return self._machine.query(aliased(operation))


class AliasingSubclass(ServiceMachine):
    def execute(self, operation, time_ns, entropy):
        return super().execute(aliased(operation), time_ns, entropy)


@pytest.mark.parametrize("machine", [AliasingWrapper, AliasingSubclass])
def test_a_query_does_not_bypass_the_methods_of_a_machine_that_defines_no_query_at(machine):
    record, _ = WithSession(machine=machine).make("read_record", "other")
    assert record.value == b"value"


def test_a_query_that_needs_the_log_only_at_the_present_time_is_declined():
    replica = WithSession().replicas[0].node
    assert replica.queries.query(CODEC.encode("draw_after", (replica.state.time_ns,))) is None


def test_a_replica_whose_time_is_of_an_earlier_view_declines_a_query_that_reads_it():
    replica = WithSession().replicas[2].node
    replica.clock.keeper.view -= 1
    assert replica.queries.query(READ) is None
