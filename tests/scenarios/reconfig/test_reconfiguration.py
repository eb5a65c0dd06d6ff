"""The members change while the cluster runs: each change ends an epoch, and the next one begins with its state."""

from itertools import product
from typing import cast

import msgspec
import pytest
from epochs import MS, OPERATOR, Epochs, NextStage, order

from stretto.apps.kv import KeyValueStore
from stretto.catalog import protocol
from stretto.core.config import Limits
from stretto.core.incarnations import RANDOM_BITS, carried_over, new_incarnation, start_number
from stretto.core.membership import HostPort, Membership
from stretto.core.protocol import Start
from stretto.core.roles import Role, address_for
from stretto.maintenance.survivors import log_of
from stretto.protocols.adaptive.messages import AdaptiveReply
from stretto.replication.clients.backup import Copying
from stretto.replication.group import Status
from stretto.replication.messages import (
    Commit,
    DoViewChange,
    GetIncarnations,
    GetWritten,
    Join,
    NewEpoch,
    Reconfigure,
    ReconfigureReply,
    Request,
    ResultReply,
    StartView,
    StartViewChange,
    StateDigest,
    ViewBegins,
    ViewEntered,
    WrittenReply,
)
from stretto.replication.records import EpochBegan
from stretto.replication.replica import Replica
from stretto.replication.rsm.state import ReplicatedState
from stretto.replication.views.config_barrier import needed_to_end, needed_to_stay
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine, newest
from stretto.testing.stage import InFlight, Stage

PROTOCOLS = ["adaptive", "speculative", "multipaxos", "multipaxos-batched", "fastpaxos"]
CODEC = ServiceCodec(KeyValueStore)


def machine() -> ServiceMachine:
    return newest(KeyValueStore)


def places(*numbers: int) -> list[HostPort]:
    return [("127.0.0.1", 7_000 + number) for number in numbers]


def unheard_change(epochs: Epochs) -> tuple[Membership, Replica]:
    """The leader has replaced r2 by r3. Returns the members, and r1, which has the entry but does not know that it is committed."""
    epochs.wait_to_join(places(3)[0])
    leader, r1 = (epochs.replica(place) for place in places(0, 1))
    order(leader, OPERATOR, Reconfigure(1, 0, tuple(places(0, 1, 3))))
    epochs.last.run(20 * MS, lambda flight: not isinstance(flight.message, ViewBegins | NewEpoch))
    membership = leader.state.membership
    assert membership is not None
    assert r1.state.is_sealed
    return membership, r1


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
@pytest.mark.parametrize(("before", "after"), [([0, 1, 2], [0, 1, 3]), ([0], [0, 1, 2]), ([0, 1, 2], [0, 1, 2, 3, 4])])
def test_the_members_change(name: str, before: list[int], after: list[int]) -> None:
    epochs = Epochs(protocol(name), len(before), machine)
    client = epochs.client()
    first = epochs.last.call(client, CODEC.encode("put", (b"a", b"1")))
    epochs.run(100 * MS)
    assert epochs.last.results[first] is not None
    for place in places(*after):
        if place not in epochs.where:
            epochs.wait_to_join(place)
    assert epochs.reconfigure(*places(*after)) == ""
    epochs.run(1_000 * MS)
    assert len(epochs.stages) == 2
    assert epochs.last.config.places == tuple(places(*after))
    state = epochs.replica(places(*after)[0]).state
    assert state.membership is not None
    second = epochs.last.call(client, CODEC.encode("get", (b"a",)))
    epochs.run(1_000 * MS)
    result = epochs.last.results[second]
    assert isinstance(result, bytes)
    assert CODEC.decode("get", result) == b"1"
    assert {epochs.replica(place).group.status.value for place in places(*after)} == {"normal"}
    for place in set(places(*before)) & set(places(*after)):
        replica = epochs.replica(place)
        assert replica.transfer.copied_from == replica.group.index, "its state is no copy"


def test_a_client_counts_replies_by_the_quorums_of_the_epoch() -> None:
    """A client that knows one replica would take the leader's reply alone for a committed one."""
    epochs = Epochs(protocol("adaptive"), 1, machine)
    client = epochs.client()
    epochs.last.call(client, CODEC.encode("put", (b"a", b"1")))
    epochs.run(100 * MS)
    for place in places(1, 2):
        epochs.wait_to_join(place)
    assert epochs.reconfigure(*places(0, 1, 2)) == ""
    epochs.run(1_000 * MS)
    stage = epochs.last
    handle = stage.call(client, CODEC.encode("put", (b"a", b"2")))
    stage.deliver(Request)
    stage.deliver(AdaptiveReply, source=epochs.replica(places(0)[0]).leader)
    assert handle not in stage.results
    stage.settle()
    assert handle in stage.results


def test_a_change_that_depends_on_a_dead_member_is_refused() -> None:
    epochs = Epochs(protocol("adaptive"), 3, machine)
    epochs.last.crash(1)
    epochs.last.run(2_000 * MS)
    epochs.wait_to_join(places(3)[0])
    assert epochs.reconfigure(*places(0, 1, 3)).endswith("127.0.0.1:7001 does not respond: start it, or replace it first")
    assert epochs.reconfigure(*places(0, 3, 2)) == ""


@pytest.mark.parametrize("name", ["adaptive", "speculative", "multipaxos", "fastpaxos"])
@pytest.mark.parametrize("lost", [1, 2])
def test_a_change_is_abandoned_if_a_required_member_dies(name: str, lost: int) -> None:
    """Else calls would wait until it is back."""
    epochs = Epochs(protocol(name), 3, machine)
    client = epochs.client()
    epochs.last.call(client, CODEC.encode("put", (b"a", b"1")))
    epochs.run(100 * MS)
    epochs.wait_to_join(places(3)[0])
    epochs.last.crash(lost)
    assert epochs.reconfigure(*places(0, lost, 3)) == "", "it was heard a moment ago"
    handle = epochs.last.call(client, CODEC.encode("get", (b"a",)))
    epochs.run(3_000 * MS)
    assert len(epochs.stages) == 1
    assert CODEC.decode("get", cast(bytes, epochs.last.results[handle])) == b"1"


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
@pytest.mark.parametrize("is_carried", [False, True])
def test_a_change_is_not_given_up_if_it_may_have_happened(name: str, is_carried: bool) -> None:
    """One leader has begun the next epoch, and the others have not heard of it. It may have taken the change over from another."""
    epochs = Epochs(protocol(name), 3, machine)
    client, stage = epochs.client(), epochs.last
    stage.call(client, CODEC.encode("put", (b"a", b"1")))
    epochs.run(100 * MS)
    epochs.wait_to_join(places(3)[0])
    run, first = stage.run, stage.config.n

    def keep(flight: InFlight) -> bool:
        message = flight.message
        is_unheard = isinstance(message, ViewEntered) and message.view == first
        return not (isinstance(message, ViewBegins | Commit | NewEpoch) or (is_carried and is_unheard))

    stage.run = lambda duration_ns, _=None: run(duration_ns, keep)  # type: ignore[assignment, method-assign]
    assert epochs.reconfigure(*places(0, 1, 3)) == ""
    leader = 1 if is_carried else 0
    while epochs.replica(places(leader)[0]).group.successor is None:
        stage.run(MS)
    stage.crash(leader)
    handle = stage.call(client, CODEC.encode("put", (b"a", b"2")))
    stage.run(3_000 * MS)
    assert handle not in stage.results


@pytest.mark.parametrize(
    ("wanted", "reason"),
    [
        ([0, 1], "2 is an even number"),
        ([0, 3, 4], "1 of these are members now; at least 2 must stay"),
        ([0, 1, 5], "no process waits at 127.0.0.1:7005 to become a member"),
        ([0, 1, 2], ""),
    ],
)
def test_which_members_a_leader_refuses(wanted: list[int], reason: str) -> None:
    epochs = Epochs(protocol("adaptive"), 3, machine)
    for place in places(3, 4):
        epochs.wait_to_join(place)
    reply = epochs.reconfigure(*places(*wanted))
    assert reply.startswith(reason)
    assert bool(reply) is bool(reason)
    assert len(epochs.stages) == 1


@pytest.mark.parametrize(("n", "next_n"), [*product((1, 3, 5, 7), repeat=2)])
def test_enough_members_stay_to_end_an_epoch_and_enough_of_them_have_its_end(n: int, next_n: int) -> None:
    """So many may fail that the smaller of the two groups survives it. The leader has the end, even if it is among them."""
    failures = min(n, next_n) // 2
    assert needed_to_end(n, next_n) == failures + 1
    assert needed_to_stay(n, next_n) == max(1, needed_to_end(n, next_n) + failures - 1)


def test_a_process_that_waits_no_more_does_not_become_a_member() -> None:
    epochs = Epochs(protocol("adaptive"), 3, machine)
    epochs.wait_to_join(places(3)[0])
    epochs.last.run(2_000 * MS)
    assert epochs.reconfigure(*places(0, 1, 3)).startswith("no process waits at 127.0.0.1:7003")
    epochs.wait_to_join(places(4)[0])
    assert list(epochs.replica(places(0)[0]).reconfiguration.joining) == places(4)
    epochs.wait_to_join(places(3)[0])
    assert epochs.reconfigure(*places(0, 1, 3)) == ""


def test_only_an_admin_changes_the_members_and_only_those_it_has_seen() -> None:
    epochs = Epochs(protocol("adaptive"), 3, machine)
    epochs.wait_to_join(places(3)[0])
    leader, replies = epochs.replica(places(0)[0]), list[str]()
    for source, epoch in ((address_for(Role.WRITER, 1), 0), (OPERATOR, 1), (OPERATOR, 0)):
        order(leader, source, Reconfigure(1, epoch, tuple(places(0, 1, 3))))
        (flight,) = epochs.last.waiting(ReconfigureReply, to=source)
        assert isinstance(flight.message, ReconfigureReply)
        replies.append(flight.message.reason)
        epochs.last.lose(ReconfigureReply)
    assert replies == [
        "this command requires an admin key",
        "the membership has changed meanwhile; check it with stretto member list, then retry",
        "",
    ]


def test_all_affected_nodes_learn_of_the_next_epoch() -> None:
    epochs = Epochs(protocol("adaptive"), 3, machine)
    client, waits = epochs.client(), OPERATOR + 1
    epochs.last.call(client, CODEC.encode("put", (b"a", b"1")))
    epochs.run(100 * MS)
    stage, reported = epochs.last, set[int]()
    epochs.wait_to_join(places(3)[0])
    leader = epochs.replica(places(0)[0])
    leader.on_message(waits, Join(places(4)[0], 1))

    def note(flight: InFlight) -> bool:
        if isinstance(flight.message, NewEpoch) and flight.source == 0:
            reported.add(flight.destination)
        return True

    order(leader, OPERATOR, Reconfigure(1, 0, tuple(places(0, 1, 3))))
    stage.run(500 * MS, note)
    assert stage.ports[0].successor is not None
    assert reported == {OPERATOR, waits, *epochs.clients}
    # Whoever wants to become a member later is told, too.
    leader.on_message(waits + 1, Join(places(5)[0], 1))
    assert stage.waiting(NewEpoch, to=waits + 1)


def test_a_replica_leaves_only_for_a_later_epoch() -> None:
    epochs = Epochs(protocol("adaptive"), 3, machine)
    epochs.wait_to_join(places(3)[0])
    assert epochs.reconfigure(*places(0, 1, 3)) == ""
    epochs.run(1_000 * MS)
    port, replica, own = epochs.last.ports[0], epochs.replica(places(0)[0]), epochs.replica(places(0)[0]).state.membership
    assert own is not None
    replica.on_message(1, NewEpoch(own))
    assert port.successor is None
    later = msgspec.structs.replace(own, epoch=2)
    replica.on_message(1, NewEpoch(later))
    assert port.successor == later


def test_the_first_view_of_an_epoch_starts_with_no_other_log_than_that_of_the_epoch_before() -> None:
    """Its leader is new, and lacks that. r1 has fetched a later checkpoint, and was started again before it had entered the view.

    The others may be in the view, and have committed more than r1 knows.
    """
    epochs = Epochs(protocol("adaptive"), 3, machine)
    epochs.client()
    epochs.run(100 * MS)
    old = epochs.replica(places(0)[0])
    known = (*old.group.incarnations[:2], 7 << 41)
    digest = epochs.last.config.cluster_digest()
    stage = NextStage(epochs.last, Membership(1, digest, old.group.cluster_id, tuple(places(0, 1, 3)), known, 2, 5, bytes(16)))
    leader = stage.enter(2, Start(membership=stage.membership, incarnation=known[2]))
    assert (leader.view, leader.group.is_leader, leader.group.status) == (2, True, Status.VIEW_CHANGE)
    stage.lose()
    leader.on_message(1, DoViewChange(known, 2, -1, 7, b"later" + bytes(11), 7, ()))
    assert leader.view_change.merging is None
    assert not stage.in_flight


def test_a_large_result_can_be_fetched_after_the_members_have_changed() -> None:
    epochs = Epochs(protocol("adaptive"), 3, machine)
    client, value = epochs.client(), b"x" * 5_000
    epochs.last.call(client, CODEC.encode("put", (b"a", value)))
    epochs.run(100 * MS)
    handle = epochs.last.call(client, CODEC.encode("get", (b"a",)))
    epochs.last.run(50 * MS, lambda flight: not isinstance(flight.message, ResultReply))
    epochs.wait_to_join(places(3)[0])
    epochs.last.lose()
    assert handle not in epochs.last.results
    assert epochs.reconfigure(*places(0, 1, 3)) == ""
    epochs.run(2_000 * MS)
    assert epochs.replica(places(0)[0]).metrics()["large_result_bytes"] > len(value)
    assert CODEC.decode("get", cast(bytes, epochs.last.results[handle])) == value


def test_a_superseded_replica_sends_nothing() -> None:
    """r1 takes the end of the epoch for committed when the next one begins, and has a checkpoint there. Its group is over by then."""
    epochs = Epochs(protocol("adaptive"), 3, machine, limits=Limits(checkpoint_operations=1))
    client, stage = epochs.client(), epochs.last
    stage.call(client, CODEC.encode("put", (b"a", b"1")))
    epochs.run(100 * MS)
    stage.call(client, CODEC.encode("put", (b"a", b"2")))
    stage.deliver(Request)
    membership, r1 = unheard_change(epochs)
    stage.lose()
    start = Start(membership=membership, incarnation=r1.remembered, former=r1)
    after = NextStage(stage, membership).enter(1, start)
    assert after.state.checkpoint is not None
    assert after.state.committed == membership.position
    assert not stage.waiting(StateDigest)


@pytest.mark.parametrize(("leads", "has_ended", "view"), [(True, True, 1), (False, True, 0), (True, False, 0)])
def test_a_replica_that_ended_an_epoch_for_a_silent_leader_does_not_wait_for_it(leads: bool, has_ended: bool, view: int) -> None:
    """It was to lead both, so it is silent. Who only followed, or was told of the end by others, knows nothing against it."""
    epochs = Epochs(protocol("adaptive"), 3, machine)
    epochs.run(100 * MS)
    stage, r1 = epochs.last, epochs.replica(places(1)[0])
    if leads:
        r1.view_change.start(r1.view + 1 - r1.group.leader, "scenario")
        stage.run(100 * MS)
    group, state = r1.group, r1.state
    known = (1, stage.config.cluster_digest(), group.cluster_id, stage.config.places, group.incarnations)
    membership = Membership(*known, 0, state.committed, state.log.hash_at(state.committed))
    if has_ended:
        state.membership = membership
    after = NextStage(stage, membership).enter(1, Start(membership=membership, incarnation=group.incarnation, former=r1))
    assert (after.group.last_normal_view, after.view) == (0, view)


def test_a_replica_that_is_restarted_between_two_epochs_begins_the_next_with_its_data() -> None:
    """It did not know that the last entry is committed. Then it leaves the first view, and knows that after each later start."""
    epochs = Epochs(protocol("adaptive"), 3, machine)
    stage = epochs.last
    epochs.run(100 * MS)
    membership, r1 = unheard_change(epochs)
    next_stage, first = NextStage(stage, membership), membership.view
    after = next_stage.enter(1, Start(membership=membership, incarnation=r1.remembered, records=r1.records()))
    assert (after.state.committed, after.group.last_normal_view, after.view) == (membership.position, first, first)
    after.view_change.start(first + 5, "scenario")
    again = next_stage.enter(1, Start(membership=membership, incarnation=r1.remembered, records=after.records()))
    assert (again.state.committed, again.group.last_normal_view, again.view) == (membership.position, first, first + 5)


def test_a_replica_that_has_left_the_first_view_of_an_epoch_before_it_had_the_state_does_not_enter_it() -> None:
    """The state had come, but no view, when it was started again. What it has left may go on without it, and have committed more."""
    epochs = Epochs(protocol("adaptive"), 3, machine)
    epochs.run(100 * MS)
    stage, r1 = epochs.last, epochs.replica(places(1)[0])
    group, state = r1.group, r1.state
    known = (1, stage.config.cluster_digest(), group.cluster_id, stage.config.places, group.incarnations)
    membership = Membership(*known, 0, state.committed, state.log.hash_at(state.committed))
    records = [*state.records(), EpochBegan(1, True), StartViewChange(group.incarnations, 4)]
    after = NextStage(stage, membership).enter(1, Start(membership=membership, incarnation=group.incarnation, records=records))
    assert (after.state.committed, after.view, after.group.status) == (membership.position, 4, Status.VIEW_CHANGE)


def test_an_epoch_that_is_over_stays_over() -> None:
    """Its replicas start no view any more, and take no request, even if they are started again with their data."""
    epochs = Epochs(protocol("adaptive"), 3, machine)
    client, stage = epochs.client(), epochs.last
    stage.call(client, CODEC.encode("put", (b"a", b"1")))
    epochs.run(100 * MS)
    epochs.wait_to_join(places(3)[0])
    leader = epochs.replica(places(0)[0])
    last_view = leader.view + leader.group.n
    order(leader, OPERATOR, Reconfigure(1, 0, tuple(places(0, 1, 3))))
    stage.run(100 * MS)
    (address,) = epochs.clients
    for index, place in enumerate(places(0, 1, 2)):
        replica = epochs.replica(place)
        assert replica.view == last_view
        again = cast(Replica, stage._begin(index, Start(records=replica.records())))
        assert (again.group.status, again.group.successor) == (Status.SEALED, replica.state.membership)
        again.on_message(address, Request(address, 1, 1, 0, 0, (b"x",)))
        assert stage.waiting(NewEpoch, source=index, to=address)


def test_a_member_without_state_names_the_present_members():
    """A command with the file of an earlier epoch may reach only this one."""
    epochs = Epochs(protocol("adaptive"), 3, machine)
    epochs.wait_to_join(places(3)[0])
    assert epochs.reconfigure(*places(0, 1, 3)) == ""
    epochs.run(1_000 * MS)
    epochs.last.crash(1)
    again = epochs.last.enter(1, Start(membership=epochs.last.membership))
    assert msgspec.convert(again.metrics()["membership"], Membership) == epochs.last.membership


@pytest.mark.parametrize("incarnation", [0, 77], ids=["no incarnation", "that of an observer"])
def test_a_replica_that_lost_its_data_and_ended_before_it_had_recovered_recovers_again(incarnation: int) -> None:
    """It has written a little since, so its directory has a number. But there is nothing in it that could be old."""
    epochs = Epochs(protocol("adaptive"), 3, machine, durable=True)
    epochs.wait_to_join(places(3)[0])
    assert epochs.reconfigure(*places(0, 1, 3)) == ""
    epochs.run(1_000 * MS)
    stage = epochs.last
    assert isinstance(stage, NextStage)
    stage.crash(1)
    stage.ports[1].records.clear()
    stage.enter(1, Start(membership=stage.membership))
    records = list(stage.ports[1].records)
    assert records
    stage.crash(1)
    stage.lose()
    again = stage.enter(1, Start(membership=stage.membership, incarnation=incarnation, records=records, written=5))
    assert again.group.status is Status.LOST_STATE
    assert {type(flight.message) for flight in stage.waiting(source=1)} == {GetIncarnations}


@pytest.mark.sampled
@pytest.mark.parametrize("checkpoint_operations", [4, 1_000])
@pytest.mark.parametrize("rescues", [False, True])
def test_only_a_rescue_copies_a_member_that_counts_as_lost(rescues: bool, checkpoint_operations: int) -> None:
    """The next epoch names an earlier start of r1, though r1 has every call."""
    epochs = Epochs(protocol("adaptive"), 3, machine, limits=Limits(checkpoint_operations=checkpoint_operations, max_transfer_bytes=512))
    client = epochs.client()
    for number in range(20):
        epochs.last.call(client, CODEC.encode("put", (b"%d" % number, bytes(100))))
        epochs.run(50 * MS)
    membership, previous = unheard_change(epochs)
    stage = epochs.stage_of(membership)
    r1 = stage.enter(1, Start(membership=membership, incarnation=membership.incarnations[1] + (1 << 40), former=previous))
    done, records, cluster_id = [], [], membership.cluster_id
    stage.nodes[OPERATOR] = Copying(
        stage._port(OPERATOR),
        stage.config,
        1,
        r1.state.log.last,
        records.clear,
        records.append,
        lambda: done.append(1),
        rescues,
        cluster_id=cluster_id,
    )
    stage.run(1_000 * MS)
    assert r1.group.status is Status.LOST_STATE
    assert bool(done) == bool(records) == rescues
    assert log_of(cluster_id, records).last == (membership.position if rescues else 0)


def test_a_leader_that_has_ended_an_epoch_does_not_forget_it_in_a_power_cut() -> None:
    """What others hear of the end waits until the disk has it. Else the leader could give the change up that they go on with."""
    epochs = Epochs(protocol("adaptive"), 3, machine, durable=True)
    stage, leader = epochs.last, epochs.replica(places(0)[0])
    stage.run(100 * MS)
    epochs.wait_to_join(places(3)[0])
    order(leader, OPERATOR, Reconfigure(1, 0, tuple(places(0, 1, 3))))
    for _ in range(1_000):
        stage.run(MS // 10)
        if leader.group.successor is not None:
            break
    records = stage.ports[0].records
    while records[-1].is_hint:
        records.pop()
    stage.crash(0)
    again = cast(Replica, stage.restart(0))
    assert again.group.successor == leader.group.successor is not None


def test_an_epoch_does_not_end_before_enough_members_that_stay_have_its_end() -> None:
    """r0 and r2 are a majority. But r2 leaves, and r0 alone could be lost with all that was committed."""
    epochs = Epochs(protocol("adaptive"), 3, machine)
    stage, leader = epochs.last, epochs.replica(places(0)[0])
    stage.run(100 * MS)
    epochs.wait_to_join(places(3)[0])
    order(leader, OPERATOR, Reconfigure(1, 0, tuple(places(0, 1, 3))))
    were_sealed = False
    for _ in range(100):
        stage.run(MS, lambda flight: 1 not in (flight.source, flight.destination))
        were_sealed |= leader.state.is_sealed and epochs.replica(places(2)[0]).state.is_sealed
        assert leader.group.successor is None
    assert were_sealed


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
@pytest.mark.parametrize("unheard", [(), (0,), (1,), (2,), (1, 2)], ids=str)
def test_a_leader_that_dies_during_a_change_holds_no_call_up(name: str, unheard: tuple[int, ...]) -> None:
    """It may have ended the epoch, so the others do it, if they know of the change. `unheard`: the members that hear nothing meanwhile."""
    epochs = Epochs(protocol(name), 3, machine)
    client, stage = epochs.client(), epochs.last
    stage.call(client, CODEC.encode("put", (b"a", b"1")))
    epochs.run(100 * MS)
    epochs.wait_to_join(places(3)[0])
    order(epochs.replica(places(0)[0]), OPERATOR, Reconfigure(1, 0, tuple(places(0, 1, 3))))
    stage.run(MS, lambda flight: flight.destination not in unheard)
    stage.crash(0)
    stage.lose(source=0)
    del epochs.where[places(0)[0]]
    handle = stage.call(client, CODEC.encode("get", (b"a",)))
    epochs.run(500 * MS)
    assert CODEC.decode("get", cast(bytes, epochs.last.results[handle])) == b"1"


def test_a_leader_that_has_lost_its_state_does_not_count_for_the_end_of_an_epoch() -> None:
    """r0 has led with the end, and has lost it since. If r1 ended the epoch now, it alone could be lost with all that was committed."""
    epochs = Epochs(protocol("adaptive"), 3, machine)
    stage = epochs.last
    epochs.run(100 * MS)
    epochs.wait_to_join(places(3)[0])
    order(epochs.replica(places(0)[0]), OPERATOR, Reconfigure(1, 0, tuple(places(0, 1, 3))))
    stage.run(MS, lambda flight: flight.destination != 1)
    stage.crash(0)
    stage.lose(source=0)
    r1, r2 = (epochs.replica(place) for place in places(1, 2))
    for replica in (r1, r2):
        replica.group.learn([replica.group.incarnations[0] + (1 << 40), 0, 0])
    stage.run(500 * MS, lambda flight: 0 not in (flight.source, flight.destination))
    assert r1.state.is_sealed
    assert r1.group.successor is r2.group.successor is None


def test_a_leader_that_was_cut_off_does_not_make_the_change_that_it_wanted_before() -> None:
    """The others have served meanwhile. It would stay alone, with a time that has missed their steering."""
    epochs = Epochs(protocol("adaptive"), 3, machine)
    stage, leader = epochs.last, epochs.replica(places(0)[0])
    epochs.run(100 * MS)
    order(leader, OPERATOR, Reconfigure(1, 0, tuple(places(0))))
    stage.run(2_000 * MS, lambda flight: 0 not in (flight.source, flight.destination))
    assert (leader.view, epochs.replica(places(1)[0]).group.last_normal_view) == (3, 1)
    epochs.run(2_000 * MS)
    assert (len(epochs.stages), leader.group.last_normal_view) == (1, 3)


def test_a_change_that_was_given_up_is_another_one_than_the_next() -> None:
    """Else a member that has the entry of the first would take it for that of the second, and its log would differ for good."""
    epochs = Epochs(protocol("adaptive"), 3, machine)
    epochs.run(100 * MS)
    epochs.wait_to_join(places(3)[0])
    leader, r1, memberships = epochs.replica(places(0)[0]), epochs.replica(places(1)[0]), list[Membership | None]()
    for _ in range(2):
        order(leader, OPERATOR, Reconfigure(1, 0, tuple(places(0, 1, 3))))
        epochs.last.run(5 * MS, lambda flight: flight.destination != 1 and flight.source != 1)
        memberships.append(leader.state.proposed_membership())
        leader.view_change.start_next("a test")
        epochs.last.run(5 * MS, lambda flight: flight.destination != 1 and flight.source != 1)
        assert leader.state.proposed_membership() is None, "it is given up: r1 does not vote"
    assert r1.state.committed == leader.state.committed
    first, second = memberships
    assert first is not None
    assert second is not None
    assert first.position == second.position
    assert first != second


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["adaptive", "multipaxos"])
@pytest.mark.parametrize("calls", [1, 2, 5, 6, 7, 8, 20])
def test_a_stale_copy_that_has_served_alone_stops_no_member_of_a_later_epoch(name, calls):
    """A group of one has grown. Its first member starts with a copy from before that, and is a majority of the members that it knows."""
    epochs = Epochs(protocol(name), 1, machine, durable=True)
    first, client = epochs.stages[0], epochs.client()

    def put(stage, client, value):
        handle = stage.call(client, CODEC.encode("put", (b"a", value)))
        stage.run(200 * MS)
        assert isinstance(stage.results[handle], bytes)

    put(first, client, b"copied")
    copy = list(first.ports[0].records)
    for _ in range(5):
        put(first, client, b"true")
    for place in places(1, 2):
        epochs.wait_to_join(place)
    assert epochs.reconfigure(*places(0, 1, 2)) == ""
    epochs.run(1_000 * MS)
    stage, incarnation = epochs.last, epochs.incarnations[places(0)[0]]
    stage.crash(0)
    stage.run(1_000 * MS)
    put(stage, client, b"latest")

    alone = Stage(protocol(name), 1, machine, durable=True)
    alone.crash(0)
    previous = alone._begin(0, Start(records=copy))
    stray = alone.client()
    for _ in range(calls - 1):
        put(alone, stray, b"stray")
    stage.enter(0, Start(membership=stage.membership, incarnation=incarnation, former=previous))
    stage.run(2_000 * MS)
    assert [stage.ports[index].stopped for index in (1, 2)] == [None, None]
    assert stage.ports[0].stopped is not None or calls == 1
    read = stage.call(client, CODEC.encode("get", (b"a",)))
    stage.run(1_000 * MS)
    assert CODEC.decode("get", stage.results[read]) == b"latest"


def test_an_epoch_does_not_end_without_the_only_member_that_stays():
    """r0 proposes to stay alone, and then enters a view without that entry. The others find the entry at r4, and do not reach r0."""
    epochs = Epochs(protocol("adaptive"), 5, machine)
    client, stage = epochs.client(), epochs.last
    stage.call(client, CODEC.encode("put", (b"a", b"1")))
    stage.run(100 * MS)
    proposed = stage.replicas[0].view + 5

    def keep(flight):
        view = getattr(flight.message, "view", 0) - proposed
        if view >= 2 and flight.destination == 0:
            return False
        if isinstance(flight.message, StartView):
            return flight.destination == {0: 4, 1: 0}.get(view, flight.destination)
        return not isinstance(flight.message, DoViewChange) or flight.source not in {1: (0, 4), 2: (0, 1)}.get(view, ())

    order(stage.replicas[0], OPERATOR, Reconfigure(1, 0, tuple(places(0))))
    stage.run(500 * MS, keep)
    assert [stage.replicas[index].state.is_sealed for index in (0, 2)] == [False, True]
    read = stage.call(client, CODEC.encode("get", (b"a",)))
    epochs.run(3_000 * MS)
    assert (epochs.last.config.n, CODEC.decode("get", epochs.last.results[read])) == (1, b"1")


@pytest.mark.parametrize("then", ["runs on", "restarts", "compacts and restarts", "restarts in the next epoch"])
def test_a_leader_that_has_given_a_change_up_still_has_its_log_if_others_complete_it(then):
    """r0 proposes the change, which only r2 gets. Alone, it gives that up and proposes it again.

    r1 and r2 end the epoch with the first entry, and count on r0. Then r1 is lost.
    """
    epochs = Epochs(protocol("adaptive"), 3, machine, durable=True)
    client, stage = epochs.client(), epochs.last
    stage.call(client, CODEC.encode("put", (b"a", b"1")))
    stage.run(100 * MS)
    epochs.wait_to_join(places(3)[0])
    order(stage.replicas[0], OPERATOR, Reconfigure(1, 0, tuple(places(0, 1, 3))))
    stage.run(5 * MS, lambda flight: 1 not in (flight.source, flight.destination))
    stage.replicas[0].view_change.start_next("a test")
    stage.run(5 * MS, lambda flight: 1 not in (flight.source, flight.destination) and not isinstance(flight.message, StartView))
    assert not stage.replicas[0].state.is_sealed
    order(stage.replicas[0], OPERATOR, Reconfigure(1, 0, tuple(places(0, 1, 3))))
    stage.run(5 * MS, lambda flight: 1 not in (flight.source, flight.destination) and not isinstance(flight.message, StartView))
    stage.run(500 * MS, lambda flight: 0 not in (flight.source, flight.destination))
    membership = stage.replicas[1].group.successor
    assert membership is not None
    assert stage.replicas[0].state.proposed_membership() not in (None, membership)
    if then == "compacts and restarts":
        stage.ports[0].records = stage.replicas[0].records()
    if then in ("restarts", "compacts and restarts"):
        epochs.restart(places(0)[0])
        stage.run(5 * MS, lambda flight: isinstance(flight.message, GetWritten | WrittenReply))
    stage.crash(1)
    del epochs.where[places(1)[0]]
    epochs.stage_of(membership)
    read = stage.call(client, CODEC.encode("get", (b"a",)))
    epochs.tell(0, 0)
    synced = list(stage.ports[0].records)
    epochs.succeed()
    if then == "restarts in the next epoch":  # it has written the epoch file, and nothing since
        epochs.last.ports[0].records = synced
        epochs.last.lose(source=0)
        epochs.restart(places(0)[0])
    epochs.run(3_000 * MS)
    assert CODEC.decode("get", epochs.last.results[read]) == b"1"


@pytest.mark.parametrize("number", [0, 1], ids=["same number", "next number"])
def test_a_member_keeps_its_state_if_the_epoch_names_another_start_with_its_number(number):
    """A start that ended before it had recovered can have the number of the one that serves. Only the leader has heard of it."""
    epochs = Epochs(protocol("adaptive"), 3, machine)
    stage = epochs.last
    stage.crash(2)
    r2 = stage.restart(2)
    stage.run(500 * MS)
    assert r2.group.in_service
    leader = next(replica for replica in stage.replicas if replica.group.is_leader)
    leader.group.learn((0, 0, new_incarnation(start_number(r2.group.incarnation) + number, r2.group.cluster_id, 2**RANDOM_BITS - 1)))
    other = 1 - leader.group.index
    epochs.wait_to_join(places(3)[0])
    epochs.wait_to_join(places(4)[0])
    order(leader, OPERATOR, Reconfigure(1, 0, tuple(places(leader.group.index, other, 2, 3, 4))))
    stage.run(20 * MS, lambda flight: flight.destination != 2)
    epochs.succeed()
    epochs.tell(0, 2)
    epochs.succeed()
    group = epochs.replica(places(2)[0]).group
    assert (group.epoch, group.in_service) == (1, not number)


@pytest.mark.parametrize(("own", "named", "counts"), [(1, 1, True), (1, 2, False), (-1, -1, False)], ids=["same", "other", "both tied"])
def test_only_random_bits_name_a_start_across_several_epochs(own, named, counts):
    """Previous members that missed the end of their epoch admit a start with the number of one that has served among later members."""
    own, named = (new_incarnation(2, b"life", bits % 2**RANDOM_BITS) for bits in (own, named))
    members = Membership(2, b"", b"life", tuple(places(0)), (named,), 0, 9, b"")
    assert (carried_over(own, 0, members, members.replicas[0]) == named) == counts
    assert carried_over(own, 1, members, members.replicas[0]) == named


def test_a_replica_says_that_its_epoch_ends_from_the_moment_of_the_commit(monkeypatch):
    """The watchdog may answer for it before the change is executed. A backup would then miss all calls of the next epoch."""
    epochs = Epochs(protocol("adaptive"), 3, machine)
    client, stage = epochs.client(), epochs.last
    stage.call(client, CODEC.encode("put", (b"a", b"1")))
    stage.run(100 * MS)
    replica, said, configure = stage.replicas[1], [], ReplicatedState._configure

    def look_and_configure(state, former):
        if state is replica.state:
            said.append(replica.metrics()["is_ending"])
        configure(state, former)

    monkeypatch.setattr(ReplicatedState, "_configure", look_and_configure)
    assert not replica.metrics()["is_ending"]
    epochs.wait_to_join(places(3)[0])
    order(stage.replicas[0], OPERATOR, Reconfigure(1, 0, tuple(places(0, 1, 3))))
    stage.run(100 * MS)
    assert said == [True]
