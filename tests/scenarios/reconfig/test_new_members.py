"""New members fetch the state as observers before the change, and keep it."""

import pytest
from epochs import MS, OPERATOR, Epochs, order
from msgspec.structs import replace

from stretto.apps.kv import KeyValueStore
from stretto.catalog import protocol
from stretto.core.config import Limits
from stretto.core.protocol import Start
from stretto.maintenance.positions import last_entered
from stretto.replication.messages import (
    SEVERAL,
    CheckpointChunk,
    Entries,
    Follow,
    Join,
    JoinReply,
    NewEpoch,
    Published,
    Reconfigure,
    ReconfigureReply,
    Subscribe,
)
from stretto.replication.reconfig import members
from stretto.replication.reconfig.observer import Observer
from stretto.replication.records import EpochBegan
from stretto.services.codec import ServiceCodec
from stretto.services.service import newest
from stretto.testing.port import RecordingPort
from stretto.testing.stage import CLIENT_BASE, StagePort

CODEC = ServiceCodec(KeyValueStore)
VALUES = 40


def places(*numbers):
    return tuple(("127.0.0.1", 7_000 + number) for number in numbers)


def is_no_state(flight):
    return not isinstance(flight.message, CheckpointChunk | Entries)


class Growing(Epochs):
    """A cluster with some state, which new members are not close to unless they have fetched it."""

    def __init__(self, n, *, durable=False, **limits):
        limits = Limits(checkpoint_operations=8, **limits)
        super().__init__(protocol("adaptive"), n, lambda: newest(KeyValueStore), durable=durable, limits=limits)
        self.observers = {}
        self.caller = self.client()
        self.put(range(VALUES))

    def put(self, numbers):
        for number in numbers:
            self.last.call(self.caller, CODEC.encode("put", (b"%d" % number, bytes(1_000))))
            self.last.run(10 * MS)

    def observe(self, place, *, durable=False, name=None):
        stage, address = self.last, CLIENT_BASE + place[1]
        stage.ports[address] = port = StagePort(stage, address, address, durable)
        observer = Observer(port, RecordingPort(0), stage.config, place, newest(KeyValueStore), stage.client(), lambda *joined: None, name)
        stage.nodes[address], self.observers[place] = observer, (address, observer, port)
        stage._end_burst(address)

    def ask(self, *wanted):
        """The leader's reply to an operator who wants these members."""
        stage = self.last
        leader = next(replica for index, replica in stage.nodes.items() if index < stage.config.n and replica.group.is_leader)
        order(leader, OPERATOR, Reconfigure(1, 0, places(*wanted)))
        stage._end_burst(leader.group.index)
        (flight,) = [flight for flight in stage.in_flight if isinstance(flight.message, ReconfigureReply)]
        stage.in_flight.remove(flight)
        return flight.message

    def become_members(self):
        """What the hosts of the observers do when the epoch is over."""
        self.stages[0].run(50 * MS)
        self.succeed()
        stage = self.last
        for place, (address, observer, port) in self.observers.items():
            self.stages[0].end(address)
            index = stage.membership.replicas.index(place)
            self.where[place], self.incarnations[place], stage.ports[index] = (1, index), observer._incarnation, port
            stage.enter(index, Start(membership=stage.membership, incarnation=observer._incarnation, observed=observer.state))
            stage._end_burst(index)
        self.run(500 * MS)

    def values(self):
        """How many of the values a client finds."""
        calls = [self.last.call(self.caller, CODEC.encode("get", (b"%d" % number,))) for number in range(VALUES)]
        self.run(3_000 * MS)
        return sum(CODEC.decode("get", self.last.results[call]) is not None for call in calls)


@pytest.fixture(autouse=True)
def little_is_close(monkeypatch):
    monkeypatch.setattr(members, "_CLOSE_BYTES", 10_000)


def test_the_leader_waits_until_all_new_members_are_close():
    cluster = Growing(1)
    cluster.observe(places(1)[0])
    cluster.last.run(300 * MS)
    cluster.observe(places(2)[0])
    cluster.last.run(300 * MS, is_no_state)
    reply = cluster.ask(0, 1, 2)
    assert reply.reason == "new members are still fetching the state: 127.0.0.1:7002 has fetched 0 of about 0 MB"
    cluster.last.run(1_000 * MS)
    for number in range(10):  # both fall behind, by entries that the log still has or by a checkpoint
        cluster.last.call(cluster.caller, CODEC.encode("put", (b"%d" % number, bytes(1_000))))
        cluster.last.run(20 * MS, is_no_state)
    assert cluster.ask(0, 1, 2).progress > reply.progress
    cluster.last.run(1_000 * MS)
    assert cluster.ask(0, 1, 2) == ReconfigureReply(1, "", None)


def test_small_chunks_tighten_the_catch_up_threshold(monkeypatch):
    monkeypatch.undo()
    cluster = Growing(1, max_transfer_bytes=200)
    for place in places(1, 2):
        cluster.observe(place)
    cluster.last.run(300 * MS, is_no_state)
    assert cluster.ask(0, 1, 2).reason.startswith("new members are still fetching the state")
    cluster.last.run(1_000 * MS)
    assert cluster.ask(0, 1, 2).reason == ""


@pytest.mark.parametrize("is_started_again", [True, False])
def test_late_joins_do_not_make_a_start_that_is_over_a_member(is_started_again):
    cluster, late = Growing(1), []

    def start_both():
        for place in places(1, 2):
            cluster.observe(place, name=len(late))

    def hold_joins(flight):
        return not isinstance(flight.message, Join) or late.append(flight)

    start_both()
    cluster.last.run(500 * MS)
    cluster.last.run(300 * MS, hold_joins)
    if is_started_again:
        start_both()
    cluster.last.run(10 * MS if is_started_again else 900 * MS, lambda flight: is_started_again or not isinstance(flight.message, Join))
    cluster.last.in_flight += late
    cluster.last.settle()
    assert "127.0.0.1:7001 has not replied to the leader yet" in cluster.ask(0, 1, 2).reason
    cluster.last.run(300 * MS)
    assert cluster.ask(0, 1, 2).reason == ""
    cluster.become_members()
    assert cluster.values() == VALUES


def test_an_expired_nonce_does_not_prove_liveness():
    leader, place = Growing(3).replica(places(0)[0]), places(3)[0]
    stage, join = leader.port._stage, Join(place, 1 << 41, leader.state.committed, server_nonce=b"")
    leader.on_message(OPERATOR, join)
    [reply] = stage.waiting(JoinReply)
    for _ in range(12):
        stage.run(500 * MS)
        leader.on_message(OPERATOR, join)
    leader.on_message(OPERATOR, replace(join, server_nonce=reply.message.server_nonce))
    assert "has not replied" in leader.change_members(0, places(0, 1, 3))


@pytest.mark.thorough
def test_a_cluster_grows_though_a_member_is_down_and_the_leader_changes_while_new_ones_fetch():
    cluster = Growing(3)
    for place in places(3, 4):
        cluster.observe(place)
    cluster.last.run(10 * MS, is_no_state)
    cluster.last.crash(0)
    cluster.last.run(3_000 * MS)
    assert cluster.ask(0, 1, 2, 3, 4).reason == ""
    cluster.become_members()
    assert cluster.values() == VALUES


@pytest.mark.sampled
@pytest.mark.parametrize(("durable", "observers_write"), [(False, False), (True, True), (True, False)])
def test_new_members_keep_their_state_and_go_on_without_the_first(durable, observers_write):
    cluster = Growing(1, durable=durable)
    for place in places(1, 2):
        cluster.observe(place, durable=observers_write)
    cluster.last.run(500 * MS)
    cluster.put(range(20))
    assert cluster.ask(0, 1, 2).reason == ""
    cluster.become_members()
    for place in places(1, 2):
        assert (cluster.replica(place).transfer.checkpoints_installed, cluster.replica(place).transfer.copied_from) == (0, SEVERAL)
    cluster.last.crash(0)
    for place in places(1, 2) if durable else ():
        cluster.restart(place)
    assert cluster.values() == VALUES


@pytest.mark.thorough
def test_an_observer_with_a_disk_compacts_it():
    cluster = Growing(1, durable=True)
    cluster.observe(places(1)[0], durable=True)
    for _ in range(20):
        cluster.put(range(VALUES))
    _, _, port = cluster.observers[places(1)[0]]
    assert 0 < sum(not record.is_hint for record in port.records) < 10 * VALUES


@pytest.mark.parametrize("keeps", ["observed", "former"])
def test_a_member_takes_no_state_of_another_cluster_along(keeps):
    cluster = Growing(1)
    cluster.observe(places(1)[0])
    cluster.observe(places(2)[0])
    cluster.last.run(500 * MS)
    own = {"observed": cluster.observers[places(1)[0]][1].state, "former": cluster.replica(places(0)[0])}[keeps]
    assert cluster.ask(0, 1, 2).reason == ""
    cluster.stages[0].run(50 * MS)
    other = replace(cluster.stages[0].ports[0].successor, cluster_id=bytes(16))
    member = cluster.stage_of(other).enter(1, Start(membership=other, **{keeps: own}))
    assert (member.state.cluster_id, member.state.log.last) == (other.cluster_id, 0)


def test_a_new_in_memory_member_with_the_whole_log_is_not_a_copy(monkeypatch):
    monkeypatch.setattr("test_new_members.VALUES", 1)
    cluster = Growing(1)
    for place in places(1, 2):
        cluster.observe(place)
    cluster.last.run(100 * MS)
    assert cluster.ask(0, 1, 2).reason == ""
    cluster.become_members()
    member = cluster.replica(places(1)[0])
    assert (member.transfer.copied_from, member.port.records) == (member.group.index, [])


def test_asking_for_the_present_members_changes_nothing():
    """The reply to the request that made them the members may have been lost."""
    cluster = Growing(3)
    assert cluster.ask(0, 1, 2) == ReconfigureReply(1, "", None)
    assert cluster.replica(places(0)[0]).view == 0


@pytest.mark.parametrize("observers_write", [True, False])
def test_a_new_member_has_its_state_on_disk_once(observers_write):
    cluster = Growing(1, durable=True)
    for place in places(1, 2):
        cluster.observe(place, durable=observers_write)
    cluster.last.run(500 * MS)
    assert cluster.ask(0, 1, 2).reason == ""
    cluster.become_members()
    records = cluster.replica(places(1)[0]).port.records
    assert (EpochBegan(1, False) in records) != observers_write


def test_an_observer_that_has_all_before_the_log_lacks_no_checkpoint():
    leader = Growing(1).replica(places(0)[0])
    start, lacking = leader.state.log.start, []
    for position in (start - 1, start):
        leader.on_message(OPERATOR, Join(places(1)[0], 1 << 41, position))
        lacking.append(leader.reconfiguration.joining[places(1)[0]].state_bytes)
    assert lacking[0] == leader.state.checkpoints.size > 0 == lacking[1]


@pytest.mark.parametrize("keeps", ["observed", "former"])
def test_a_reader_of_a_checkpoint_holds_no_log_back_in_the_next_epoch(keeps):
    cluster = Growing(1)
    for place in places(1, 2):
        cluster.observe(place)
    cluster.last.run(500 * MS)
    assert cluster.ask(0, 1, 2).reason == ""
    cluster.stages[0].run(50 * MS)
    previous = cluster.replica(places(0)[0])
    state = previous.state if keeps == "former" else cluster.observers[places(1)[0]][1].state
    state.checkpoints.kept_after["a reader"] = state.committed
    membership = cluster.stages[0].ports[0].successor
    member = cluster.stage_of(membership).enter(1, Start(membership=membership, **{keeps: previous if keeps == "former" else state}))
    assert member.state is state
    assert state.checkpoints.kept_after == {}


def test_a_member_of_an_epoch_that_is_over_tells_an_observer_the_next_members():
    cluster = Growing(1)
    for place in places(1, 2):
        cluster.observe(place)
    stage, member = cluster.last, cluster.replica(places(0)[0])
    stage.run(500 * MS)
    assert cluster.ask(0, 1, 2).reason == ""
    stage.run(50 * MS)
    member.on_message(OPERATOR, Follow(member.group.cluster_id, 0, member.group.cluster_id))
    assert [flight.message for flight in stage.waiting(to=OPERATOR)] == [NewEpoch(stage.ports[0].successor)]


@pytest.mark.parametrize(("copied_from", "afterwards"), [(0, 0), (2, SEVERAL)])
def test_a_member_that_stays_remembers_whether_its_state_is_a_copy(copied_from, afterwards):
    cluster = Growing(3)
    cluster.replica(places(0)[0]).transfer.set_origin(copied_from)
    assert cluster.ask(0).reason == ""
    cluster.run(50 * MS)
    member = cluster.replica(places(0)[0])
    assert (member.group.epoch, member.transfer.copied_from) == (1, afterwards)


def test_an_epoch_ends_once():
    cluster = Growing(3)
    stage, member = cluster.last, cluster.replica(places(0)[0])
    assert cluster.ask(0).reason == ""
    stage.run(50 * MS)
    member.tell(member.state.take_batch())
    stage.run(MS)
    assert [event for source, event, _ in stage.reports if source == 0].count("epoch over") == 1


def test_a_new_member_does_not_claim_the_events_from_before_it_was_one():
    """A subscriber would skip them without an error, instead of asking another member."""
    cluster = Growing(1)
    for place in places(1, 2):
        cluster.observe(place)
    cluster.last.run(500 * MS)
    assert cluster.ask(0, 1, 2).reason == ""
    cluster.become_members()
    for place in places(0, 1, 2):
        cluster.replica(place).on_message(OPERATOR, Subscribe(1, 0, ()))
        cluster.last._end_burst(cluster.replica(place).group.index)
    assert [flight.message.last is None for flight in cluster.last.waiting(Published)] == [False, True, True]


@pytest.mark.parametrize("by_earlier_release", [False, True])
def test_new_members_that_compact_before_they_have_the_state_do_not_serve_after_a_restart(monkeypatch, by_earlier_release):
    cluster = Growing(1, durable=True)
    for place in places(1, 2):
        cluster.observe(place, durable=True)
    cluster.last.run(500 * MS)
    assert cluster.ask(0, 1, 2).reason == ""
    cluster.last.in_flight.clear()
    for address, _, _ in cluster.observers.values():
        cluster.last.end(address)
    with monkeypatch.context() as frozen:
        frozen.setattr(cluster, "run", lambda _: None)
        cluster.become_members()
    for index, place in enumerate(places(1, 2), 1):
        replica, port = cluster.replica(place), cluster.last.ports[index]
        port.compact(replica.records())
        assert last_entered(port.records).view is None
        port.records += [replica.view_change.start_view] * by_earlier_release
        cluster.restart(place)
        assert not cluster.replica(place).group.accepting
    cluster.run(500 * MS)
    assert cluster.values() == VALUES


def test_a_replica_whose_epoch_file_is_lost_stops():
    """It would end the first epoch again, and drop the entries that it has promised to keep since."""
    cluster = Growing(1, durable=True)
    for place in places(1, 2):
        cluster.observe(place, durable=True)
    cluster.last.run(500 * MS)
    assert cluster.ask(0, 1, 2).reason == ""
    cluster.become_members()
    port, records = RecordingPort(0, 1, durable=True), cluster.last.ports[0].records
    protocol("adaptive").replica(port, cluster.stages[0].config, 0, newest(KeyValueStore), Start(records=records))
    assert "the file `epoch` beside it is missing" in port.stopped
