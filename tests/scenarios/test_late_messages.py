"""The network delays messages until the cluster has begun again on the same addresses."""

from functools import partial

import pytest
from acting import MS
from msgspec.structs import replace

from stretto import catalog
from stretto.apps.kv import KeyValueStore
from stretto.core.config import Limits
from stretto.core.errors import ClusterReset
from stretto.core.membership import Membership
from stretto.replication.clients.admin import OperatorRequest
from stretto.replication.clients.backup import Copying
from stretto.replication.clients.inflight import Progress
from stretto.replication.clients.subscriber import Subscriber
from stretto.replication.messages import (
    OPEN_SESSION,
    CheckpointChunk,
    Entries,
    NewEpoch,
    QueryReply,
    Reconfigure,
    ReconfigureReply,
    Reply,
    TransferLeadership,
    TransferReply,
    Upgrade,
    UpgradeReply,
    WrongCluster,
)
from stretto.replication.part import ignore_event
from stretto.replication.reconfig.observer import Observer
from stretto.services.service import newest
from stretto.testing.port import RecordingPort
from stretto.testing.stage import CLIENT_BASE, Stage
from support.recreated_clusters import CODEC, PROTOCOLS, add, recreate_cluster

OUTSIDE = CLIENT_BASE + 99


def cluster(name="multipaxos", **limits):
    return Stage(catalog.protocol(name), 3, lambda: newest(KeyValueStore), limits=Limits(**limits))


def count(stage, times):
    client = stage.client()
    for _ in range(times):
        call = add(stage, client, 1)
        while call not in stage.results:
            stage.run(5 * MS)
    return CODEC.decode("increment", stage.results[call])


def copies_for(stage, receiver):
    """Let time pass. Returns the first message of each kind that the receiver gets from each sender."""
    copies = {}

    def keep(flight):
        if flight.destination == receiver:
            copies.setdefault((flight.source, type(flight.message)), flight)
        return True

    stage.run(100 * MS, keep)
    return list(copies.values())


def run_with(stage, late):
    """Let time pass. All late messages arrive before each other message to their receiver."""

    def keep(flight):
        for copy in late:
            if copy.destination == flight.destination:
                stage.nodes[copy.destination].on_message(copy.source, copy.message)
        return True

    stage.run(100 * MS, keep)


def observe(stage):
    ports = stage._port(OUTSIDE), RecordingPort(0, 1)
    stage.nodes[OUTSIDE] = Observer(*ports, stage.config, ("127.0.0.1", 9_000), newest(KeyValueStore), stage.client(), ignore_event)
    return stage.nodes[OUTSIDE]


def copy(stage):
    state, records = stage.replicas[0].state, []
    stage.nodes[OUTSIDE] = Copying(
        stage._port(OUTSIDE), stage.config, 0, state.committed, records.clear, records.append, list, cluster_id=state.cluster_id
    )
    return records


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
def test_a_recovering_replica_takes_nothing_of_a_previous_cluster(name):
    stage = cluster(name, checkpoint_operations=4)
    count(stage, 40)
    stage.crash(2)
    stage.restart(2)
    late = copies_for(stage, 2)
    assert any(isinstance(flight.message, CheckpointChunk) for flight in late)
    recreate_cluster(stage)
    count(stage, 3)
    stage.crash(2)
    stage.restart(2)
    run_with(stage, late)
    stage.run(200 * MS)
    assert len({replica.state.log.last_hash for replica in stage.replicas}) == 1
    assert count(stage, 1) == 4


@pytest.fixture(params=[(Entries, 1_000), (CheckpointChunk, 4)], ids=["entries", "a checkpoint"])
def second_cluster(request):
    """A cluster, and the state that its previous cluster has sent to a process that is no member."""
    kind, checkpoint_operations = request.param
    stage = cluster(checkpoint_operations=checkpoint_operations)
    count(stage, 40)
    observe(stage)
    late = [flight for flight in copies_for(stage, OUTSIDE) if isinstance(flight.message, kind)]
    assert late
    stage.crash(OUTSIDE)
    recreate_cluster(stage)
    count(stage, 2)
    return stage, late


def test_an_observer_takes_no_state_of_a_previous_cluster(second_cluster):
    stage, late = second_cluster
    observer = observe(stage)
    run_with(stage, late)
    assert observer.state.committed
    assert stage.replicas[0].state.log.matches(observer.state.committed, observer.state.log.last_hash)


def test_a_backup_takes_no_state_of_a_previous_cluster(second_cluster):
    stage, late = second_cluster
    expected = copy(stage)
    stage.settle()
    records = copy(stage)
    run_with(stage, late)
    assert records == expected != []


@pytest.mark.parametrize(
    ("question", "reply"),
    [
        (partial(TransferLeadership, successor=9), TransferReply),
        (partial(Upgrade, without=()), UpgradeReply),
        (partial(Reconfigure, epoch=0, replicas=()), ReconfigureReply),
    ],
)
@pytest.mark.parametrize("meanwhile", ["it was answered", "it was answered and the leader restarted", "the cluster began anew"])
def test_an_admin_command_counts_once_and_only_in_its_cluster(question, reply, meanwhile):
    stage = Stage(catalog.protocol("multipaxos"), 1, lambda: newest(KeyValueStore), durable=True)
    stage.nodes[OUTSIDE] = OperatorRequest(stage._port(OUTSIDE), stage.config, question, reply, ignore_event)
    stage.deliver(source=OUTSIDE)
    stage.deliver(to=OUTSIDE)
    [order] = stage.waiting(source=OUTSIDE)
    stage.crash(OUTSIDE)
    if "anew" in meanwhile:
        recreate_cluster(stage)
    stage.settle()
    if "restarted" in meanwhile:
        stage.crash(0)
        stage.restart(0)
        stage.run(100 * MS)
    stage.replicas[0].on_message(OUTSIDE, order.message)
    assert stage.in_flight == []
    assert stage.replicas[0].group.ignored["a late or repeated order"] == 1


@pytest.mark.parametrize("node", ["client", "observer", "subscriber"])
def test_nobody_follows_the_members_of_a_previous_cluster(node):
    stage = cluster()
    if node == "client":
        add(stage, client := stage.client(), 1)
    elif node == "observer":
        observe(stage)
    else:
        stage.nodes[OUTSIDE] = Subscriber(stage._port(OUTSIDE), stage.config, (), None, b"", ignore_event, bool, ignore_event)
    address = client.port.address if node == "client" else OUTSIDE
    stage.run(50 * MS)
    for cluster_id, is_followed in (bytes(16), False), (stage.replicas[0].group.cluster_id, True):
        stage.nodes[address].on_message(0, NewEpoch(Membership(1, bytes(8), cluster_id, stage.config.places, (1, 1, 1), 0, 9, bytes(16))))
        assert (stage.ports[address].successor is not None) == is_followed


@pytest.mark.parametrize("has_followed", [False, True], ids=["it was told of the new life", "it has followed a later change"])
def test_a_client_does_not_go_back_to_members_that_it_has_left_behind(has_followed):
    stage = cluster()
    add(stage, client := stage.client(), 1)
    stage.run(50 * MS)
    late = Membership(1, bytes(8), stage.replicas[0].group.cluster_id, stage.config.places, (1, 1, 1), 0, 9, bytes(16))
    recreate_cluster(stage)
    if has_followed:
        client.follow(replace(late, epoch=2))
    else:
        add(stage, client, 1)
        stage.run(50 * MS)
        assert client.cluster_tag == 0
    client.on_message(0, NewEpoch(late))
    assert client.port.successor is None


@pytest.mark.parametrize("reads", [False, True], ids=["a session", "a query"])
def test_a_late_reply_does_not_bring_a_previous_cluster_back(reads):
    stage = cluster(operations_per_request=1)
    count(stage, 1)
    client = stage.client()
    first = stage.call(client, CODEC.encode("get", (b"n",)), reads=reads)
    late = []
    stage.settle(lambda flight: not isinstance(flight.message, Reply | QueryReply) or late.append(flight))
    assert late
    timers = dict(client.port.timers)
    client.port.timers.clear()  # its machine sleeps
    recreate_cluster(stage)
    stage.call(client, CODEC.encode("get", (b"n",)))
    stage.settle()
    present = client.cluster_tag
    for flight in late:
        client.on_message(flight.source, flight.message)
    assert client.cluster_tag == present != 0
    client.port.timers.update(timers)
    stage.run(200 * MS)
    assert CODEC.decode("get", stage.results[first]) is None


@pytest.mark.parametrize("is_refusal", [False, True])
def test_a_call_whose_reply_comes_after_a_new_cluster_is_known_ends_with_a_reset(is_refusal):
    stage = cluster()
    add(stage, client := stage.client(), 1)
    stage.run(50 * MS)
    client._clock.progress = Progress(stage.replicas[0].group.cluster_id, 2)
    call = add(stage, client, 1)
    late = []
    stage.settle(lambda flight: not isinstance(flight.message, Reply) or late.append(flight.message))
    recreate_cluster(stage, lambda flight: not isinstance(flight.message, WrongCluster))
    add(stage, client, 1)
    stage.settle()
    assert call not in stage.results
    client.on_message(0, replace(late[0], results=None, oldest_use=1) if is_refusal else late[0])
    stage.run(200 * MS)
    assert isinstance(stage.results[call], ClusterReset)
    assert count(stage, 1) == 1


def test_a_spare_session_does_not_hide_a_new_cluster():
    stage = cluster()
    add(stage, client := stage.client(), 1)
    stage.run(50 * MS)
    calls = [add(stage, client, 1) for _ in range(2)]
    stage.settle(lambda flight: getattr(flight.message, "session", None) != OPEN_SESSION)
    assert all(call in stage.results for call in calls)
    recreate_cluster(stage)
    stage.run(500 * MS)
    call = add(stage, client, 1)
    stage.run(500 * MS)
    assert isinstance(stage.results[call], ClusterReset)
