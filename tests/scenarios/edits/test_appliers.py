"""A replica with other code than the active one appends a call only with its effect, and otherwise takes part as ever."""

import msgspec
import pytest
from acting import members
from msgspec.structs import replace

from stretto import catalog
from stretto.core.node import COMPACT_NOW
from stretto.core.roles import Role, address_for
from stretto.replication.messages import (
    SEVERAL,
    CheckpointChunk,
    EffectsChunk,
    Entries,
    Fetch,
    FetchCheckpoint,
    FetchEffects,
    Prepare,
    Published,
    Query,
    QueryReply,
    Request,
    StoredChunk,
    Subscribe,
)
from stretto.replication.rsm.active_code import OtherCodeIsActive
from support.applier_stage import MS, NEW_FIELD, NEW_METHOD, OLD, SETTLED_NS, SWITCH_NS, Cluster

pytestmark = pytest.mark.thorough

REPLICATED = [name for name in catalog.protocol_names() if name != "unreplicated"]
SMALL_STREAMS = {"max_request_bytes": 4_096, "max_transfer_bytes": 8_192, "max_stream_bytes": 65_536}
STRANGER = address_for(Role.ADMIN, 77)


def without(index):
    return lambda flight: index not in (flight.source, flight.destination)


def replies(cluster, index, message, kind):
    found = []
    cluster.send(STRANGER, index, message)
    cluster.run(MS, lambda flight: flight.destination != STRANGER or found.append(flight.message))
    return [reply for reply in found if isinstance(reply, kind)]


@pytest.mark.parametrize("protocol", REPLICATED)
def test_no_call_runs_with_two_codes_during_a_rollout(sources, protocol):
    cluster = Cluster(sources, protocol)
    cluster.roll(NEW_METHOD, 2)
    assert cluster.pay(1) == 1
    assert (cluster.fees(), cluster.appliers()) == ({0: 1, 1: 1}, [2])
    cluster.roll(NEW_METHOD, 1, 0)
    assert cluster.pay(2) == 2
    assert (cluster.fees(), cluster.appliers()) == ({0: 1, 1: 1, 2: 2}, [])


@pytest.mark.parametrize(
    ("source", "durable"), [(NEW_METHOD, True), (NEW_METHOD, False), (NEW_FIELD, True)], ids=["method", "memory", "field"]
)
def test_an_applier_completes_a_majority(sources, source, durable):
    cluster = Cluster(sources, durable=durable)
    cluster.roll(source, 2)
    cluster.crash(1)
    assert [cluster.pay(key) for key in (1, 2)] == [1, 1]
    assert cluster.fees() == {0: 1, 1: 1, 2: 1}


def test_the_leader_sends_an_applier_effects_unasked(sources):
    cluster, sent = Cluster(sources), []
    cluster.roll(NEW_METHOD, 2)
    cluster.pay(1, keep=lambda flight: sent.append(flight) or True)
    cluster.fees(keep=lambda flight: sent.append(flight) or True)
    assert {flight.destination for flight in sent if isinstance(flight.message, Prepare) and flight.message.offer} == {2}
    assert not any(isinstance(flight.message, FetchEffects) for flight in sent)


def test_the_state_of_an_applier_refuses_to_execute_a_call(sources):
    cluster = Cluster(sources)
    cluster.roll(NEW_METHOD, 2)
    cluster.send_payment(1)
    state = cluster.replicas[2].state
    last = state.log.last
    with pytest.raises(OtherCodeIsActive):
        state.append(cluster.waiting(Request)[0].message)
    assert (state.log.last, cluster.fees_at(2)) == (last, {0: 1})


def test_an_applier_places_no_request(sources):
    cluster = Cluster(sources)
    cluster.roll(NEW_METHOD, 2)
    cluster.send_payment(1)
    request = cluster.waiting(Request)[0]
    cluster.replicas[2].leader_log.slow_path = False
    for _ in range(3):  # a request that follows another would open the shortcut
        cluster.replicas[2].on_message(request.source, request.message)
    assert cluster.fees_at(2) == {0: 1}


def test_an_effect_of_any_size_reaches_an_applier_before_the_commit(sources):
    cluster = Cluster(sources, **SMALL_STREAMS)
    cluster.roll(NEW_METHOD, 2)
    cluster.crash(1)
    fits = lambda flight: len(msgspec.msgpack.encode(flight.message)) <= SMALL_STREAMS["max_stream_bytes"]  # noqa: E731
    assert cluster.pay(1, 200_000, fits) == 1
    assert cluster.fees(fits) == {0: 1, 1: 1}


def test_an_applier_takes_a_call_that_has_no_session(sources):
    cluster = Cluster(sources, max_sessions=1)
    cluster.roll(NEW_METHOD, 2)
    cluster.crash(1)
    assert cluster.outcome(cluster.send_payment(1, caller=cluster.client())) == 1
    cluster.pay(2)
    assert cluster.replicas[0].state.sessions.refused
    cluster.fees()
    assert not cluster.events("checkpoint installed")


def test_entries_that_were_sent_to_an_earlier_process_are_not_executed(sources):
    cluster = Cluster(sources)
    cluster.crash(2)
    cluster.pay(1)
    cluster.run(SETTLED_NS)
    cluster.start(2, NEW_METHOD)
    cluster.run_until(lambda: cluster.waiting(Entries))
    (flight,) = cluster.waiting(Entries)
    cluster.lose(Entries)
    cluster.send(flight.source, 2, replace(flight.message, offer=None))
    assert cluster.fees() == {0: 1, 1: 1}


def test_an_applier_gets_a_checkpoint_for_a_call_without_an_effect(sources, monkeypatch):
    cluster = Cluster(sources)
    cluster.roll(NEW_METHOD, 2)
    for replica in cluster.replicas[:2]:
        monkeypatch.setattr(replica.state._codec, "changes_of", lambda undos, counts: (0, None))
    cluster.pay(1)
    assert (cluster.fees(), cluster.events("checkpoint installed")) == ({0: 1, 1: 1}, [2])


@pytest.mark.parametrize("durable", [True, False])
def test_an_empty_applier_recovers(sources, durable):
    cluster = Cluster(sources, durable=durable)
    cluster.start(2, NEW_METHOD, is_empty=True)
    cluster.pay(1)
    assert (cluster.fees(), cluster.appliers()) == ({0: 1, 1: 1}, [2])


def test_an_applier_that_leads_takes_the_effect_of_an_answered_call_from_a_vote(sources):
    cluster = Cluster(sources)
    cluster.roll(NEW_METHOD, 1)
    cluster.forget_restarts()
    cluster.pay(1, keep=without(1))
    assert cluster.replicas[2].state.committed < cluster.replicas[2].state.log.last
    cluster.crash(0)
    cluster.lose()
    cluster.replicas[2].view_change.start_led_by(1, "scenario")
    cluster.run_until(lambda: cluster.replicas[1].group.accepting and cluster.replicas[1].group.is_leader, limit_ns=MS)
    assert cluster.fees_at(1) == {0: 1, 1: 1}


def test_an_applier_that_leads_ends_the_log_where_the_merge_reorders(sources):
    """Two executors have speculated on different calls. The merge has both, and the second has no effect in that place."""
    cluster = Cluster(sources, n=5)
    other = cluster.client()
    cluster.outcome(cluster.send_payment(1, caller=other))
    cluster.run(SETTLED_NS)
    cluster.start(1, NEW_METHOD)
    cluster.run_until(lambda: cluster.replicas[1].group.accepting)
    cluster.settle()
    for key, caller in ((2, cluster.caller), (3, other)):
        cluster.send_payment(key, caller=caller)
        cluster.replicas[key].state.append(cluster.waiting(Request)[0].message)
        cluster.lose()
    for index in (0, 4):
        cluster.crash(index)
    cluster.replicas[2].view_change.start_led_by(1, "scenario")
    cluster.run_until(lambda: cluster.replicas[1].group.accepting and cluster.replicas[1].group.is_leader, limit_ns=MS)
    assert len(cluster.fees_at(1)) == 3
    cluster.run(SWITCH_NS)
    assert cluster.fees() == dict.fromkeys(range(4), 1)


def test_an_applier_serves_no_query_and_no_event_and_fires_no_timer(sources):
    cluster = Cluster(sources)
    cluster.roll(NEW_METHOD, 1, 2)
    cluster.pay(1)
    cluster.run(SETTLED_NS)
    query = Query(1, (msgspec.msgpack.encode(("price",)),))
    results = [[reply.results[0] is not None for reply in replies(cluster, index, query, QueryReply)] for index in (0, 1)]
    subscription = Subscribe(1, cluster.replicas[1].events.start, ())
    events = [any(reply.events for reply in replies(cluster, index, subscription, Published)) for index in (0, 1)]
    assert (results, events) == ([[True], [False]], [True, False])
    cluster.replicas[2].view_change.start_led_by(1, "scenario")
    cluster.run_until(lambda: cluster.replicas[1].group.accepting and cluster.replicas[1].group.is_leader)
    cluster.replicas[1].clock.keeper.offset_ns = 0
    assert cluster.replicas[1].leader_time_ns() is None


def test_an_applier_has_no_vote_on_the_data_until_all_have_compared_it(sources):
    cluster = Cluster(sources)
    cluster.roll(NEW_METHOD, 1, 2)
    cluster.pay(1)
    cluster.run(SETTLED_NS)
    assert [replica.transfer.copied_from for replica in cluster.replicas] == [0, SEVERAL, SEVERAL]
    cluster.roll(NEW_METHOD, 0)
    assert [replica.transfer.copied_from for replica in cluster.replicas] == [0, 1, 2]


def test_an_applier_takes_no_effect_from_an_outvoted_leader(sources, monkeypatch):
    cluster, sources_of_effects = Cluster(sources), set()
    cluster.roll(NEW_METHOD, 2)
    monkeypatch.setattr(cluster.replicas[0].writes, "withholds_state", lambda: True)

    def note(flight):
        if isinstance(flight.message, EffectsChunk) or getattr(flight.message, "offer", None):
            sources_of_effects.add(flight.source)
        return True

    cluster.pay(1, keep=note)
    assert (cluster.fees(note), sources_of_effects) == ({0: 1, 1: 1}, {1})


def test_an_applier_takes_contested_effects_since_a_correction_must_roll_out(sources, monkeypatch):
    cluster = Cluster(sources)
    for replica in cluster.replicas:
        monkeypatch.setattr(replica.writes, "withholds_effects", lambda: True)
    cluster.crash(2)
    cluster.pay(1)
    cluster.run(SETTLED_NS)
    cluster.roll(NEW_METHOD, 2)
    cluster.crash(1)
    cluster.pay(2)
    assert cluster.fees() == {0: 1, 1: 1, 2: 1}


def test_other_code_gets_a_checkpoint_for_the_calls_before_the_first_name(sources):
    """In memory, those calls have no effects. The first entries that the replica appends do not show it the name."""
    cluster = Cluster(sources, durable=False, cluster_version=8, **SMALL_STREAMS)
    cluster.roll(NEW_METHOD, 2)
    for key in [1] + [0] * 200:
        cluster.pay(key, keep=without(2))
    leader = cluster.replicas[0]
    assert not leader.versions.raise_cluster_version(9, [0, 1])
    leader.advance()
    cluster.run(SETTLED_NS, without(2))
    cluster.run_until(lambda: 1 in cluster.fees_at(2))
    assert cluster.fees_at(2) == {0: 1, 1: 1}
    assert (cluster.fees(), cluster.appliers()) == ({0: 1, 1: 1}, [2])


@pytest.mark.parametrize("down", [None, 1])
def test_a_query_beside_an_applier_waits_for_no_timeout(sources, down):
    cluster = Cluster(sources)
    cluster.roll(NEW_METHOD, 2)
    if down is not None:
        cluster.crash(down)
    cluster.pay(1)
    cluster.run(SETTLED_NS)
    for _ in range(3):
        began_ns = cluster.now_ns
        assert cluster.outcome(cluster.call(cluster.caller, msgspec.msgpack.encode(("price",)), reads=True)) == 1
    assert cluster.now_ns - began_ns < MS


def test_an_applier_goes_back_to_the_last_log_of_an_epoch_with_its_effects(sources):
    cluster = Cluster(sources)
    cluster.roll(NEW_METHOD, 2)
    cluster.send_payment(1)
    cluster.deliver(Request, to=0)
    cluster.lose()
    leader = cluster.replicas[0]
    leader.view_change.configure(replace(leader.state.configuration, membership=members(3)))
    cluster.run_until(lambda: cluster.replicas[2].state.is_sealed)
    state = cluster.replicas[2].state
    membership = state.proposed_membership()
    state.roll_back_to(state.committed)  # as a later view without that log does
    cluster.ports[2].records = cluster.replicas[2].records()
    restarted = cluster.start(2, NEW_METHOD)
    restarted.view_change.barrier.take_up_end(membership)
    assert (restarted.state.proposed_membership(), cluster.fees_at(2)) == (membership, {0: 1, 1: 1})


def test_an_applier_passes_configurations_that_convert_nothing(sources):
    """As those of the memory alarm, and of a skipped call."""
    cluster = Cluster(sources)
    cluster.roll(NEW_FIELD, 2)
    cluster.crash(1)
    leader = cluster.replicas[0]
    for change in ({"memory_alarm": True}, {"memory_alarm": False}, {"skipped": (5, 5)}):
        committed = leader.state.committed
        leader.view_change.configure(replace(leader.state.configuration, **change))
        cluster.run(SETTLED_NS)
        assert cluster.replicas[2].state.committed == leader.state.committed > committed
    assert cluster.pay(1) == 1
    assert not cluster.events("checkpoint installed")


# Other stored types


def stored_layouts(cluster, index):
    return {record.layout for record in cluster.ports[index].records if isinstance(record, StoredChunk) and not record.cursor}


def test_an_applier_with_other_types_compacts_its_disk_with_the_leaders_checkpoint(sources):
    cluster = Cluster(sources, checkpoint_operations=4, **SMALL_STREAMS)
    cluster.roll(NEW_FIELD, 2)
    for key in range(1, 10):
        cluster.pay(key, 3_000)
    cluster.run(SETTLED_NS)
    cluster.replicas[2].on_timer(COMPACT_NOW)
    cluster.pay(10)
    cluster.run(SETTLED_NS)
    assert stored_layouts(cluster, 2) == {cluster.replicas[0].state.user_code.layout(1)}
    assert sum(isinstance(record, Request) for record in cluster.ports[2].records) == 1
    assert not cluster.replicas[2].may_store
    cluster.start(2, OLD)
    assert cluster.fees_at(2) == dict.fromkeys(range(11), 1)


def test_an_applier_with_other_types_sends_no_checkpoint_while_an_executor_leads(sources):
    cluster = Cluster(sources)
    cluster.roll(NEW_FIELD, 2)
    request = FetchCheckpoint(1, b"", b"", 1_000)
    assert [bool(replies(cluster, index, request, CheckpointChunk)) for index in (1, 2)] == [True, False]
    cluster.replicas[2].on_message(1, Fetch(1, 1, code=cluster.replicas[2].state.own_code))
    cluster.replicas[2].on_message(1, request)
    assert not cluster.waiting(CheckpointChunk)


def test_appliers_with_other_types_restore_an_empty_replica_with_their_code(sources):
    cluster = Cluster(sources, n=5, checkpoint_operations=2)
    for key in range(1, 8):
        cluster.pay(key)
    cluster.roll(NEW_FIELD, 1, 2)
    cluster.roll(NEW_FIELD.replace("2 + 0", "3 + 0"), 3)
    for index in (0, 4):
        cluster.crash(index)
    cluster.run(SWITCH_NS)
    cluster.start(4, NEW_FIELD, is_empty=True)
    cluster.run(SWITCH_NS)
    assert cluster.pay(8) == 2
