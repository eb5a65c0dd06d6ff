"""An operator begins a cluster. Replicas without state never do that by themselves, and no order destroys state."""

from random import Random

import pytest
from acting import MS, members, operations

from stretto.core.bootstrap import Begin, Beginning, BeginReply, advice, objections
from stretto.core.errors import ConfigurationError
from stretto.core.protocol import Backup, Start
from stretto.core.roles import Role, address_for
from stretto.core.state_machine import NullMachine
from stretto.protocols.adaptive import ADAPTIVE
from stretto.protocols.unreplicated import UNREPLICATED
from stretto.replication.messages import OPEN_SESSION, Bootstrap, BootstrapReply, Join, JoinReply, Request
from stretto.replication.rsm.state import ReplicatedState
from stretto.testing.stage import CLIENT_BASE, Stage
from support.blank_replicas import blank, made_new

AS_NEW = Start(bootstrap=True)
WAITING, SERVING = "lost state", "normal"


def with_an_order(stage):
    done = stage.call(stage.client(), b"an order")
    stage.run(200 * MS)
    assert stage.results[done] == b""
    return stage


def operator(stage, **options):
    address = 2 * CLIENT_BASE + len(stage.ports)
    stage.nodes[address] = node = Beginning(stage._port(address), stage.config.n, **options)
    return node


def statuses(stage):
    return [replica.metrics()["status"] for replica in stage.replicas]


def have_the_order(stage):
    return all(replica.group.in_service and b"an order" in operations(replica, 1) for replica in stage.replicas)


def without(address):
    return lambda flight: address not in (flight.source, flight.destination)


@pytest.mark.sampled
@pytest.mark.parametrize("durable", [False, True])
@pytest.mark.parametrize(("protocol", "n"), [(ADAPTIVE, 1), (ADAPTIVE, 3), (ADAPTIVE, 5), (UNREPLICATED, 1)])
def test_replicas_wait_until_an_operator_begins(protocol, n, durable):
    stage = blank(n, protocol, durable)
    stage.run(1_100 * MS)
    assert statuses(stage) == [WAITING] * n
    assert stage.reports[-1][2]["reason"].startswith("no member has any state")
    node = operator(stage)
    stage.run(100 * MS)
    assert (statuses(stage), node.is_obeyed) == ([SERVING] * n, True)
    with_an_order(stage)


@pytest.mark.parametrize("start", [Start(), AS_NEW])
def test_machines_that_are_replaced_one_by_one_lose_nothing(start):
    stage = with_an_order(Stage(ADAPTIVE, 3, NullMachine))
    for index in range(3):
        made_new(stage, index, start=start)
        stage.run(500 * MS)
    assert have_the_order(stage)


@pytest.mark.parametrize("start", [Start(), AS_NEW])
def test_replacing_two_replicas_and_then_the_third_bootstraps_nothing(start):
    stage = with_an_order(Stage(ADAPTIVE, 3, NullMachine))
    made_new(stage, 0, 1, start=start)
    stage.run(1_100 * MS)
    said = [details["reason"] for _, event, details in stage.reports if event == "waits to come into service"]
    assert said[-1].startswith("replicas 0, 1 have lost their state, and only replica 2 has it: do not stop that one")
    made_new(stage, 2, start=start)
    stage.run(500 * MS)
    refused = operator(stage)
    stage.run(100 * MS)
    assert SERVING not in statuses(stage)
    assert "begin --lost" in refused.objections[0]
    operator(stage, lost=True)
    stage.run(200 * MS)
    assert statuses(stage) == [SERVING] * 3


def test_no_begin_command_is_given_until_all_members_have_answered():
    """The third has the state, and is cut off."""
    stage = with_an_order(Stage(ADAPTIVE, 3, NullMachine))
    made_new(stage, 0, 1)
    node = operator(stage, lost=True)
    stage.run(500 * MS, without(2))
    assert (node.server_nonces, statuses(stage)[:2]) == ({}, [WAITING] * 2)
    stage.run(100 * MS)
    assert "replica 2 has state" in node.objections[0]
    made_new(stage, 2)
    stage.run(500 * MS)
    assert statuses(stage) == [WAITING] * 3, "an operator who was refused does not try again"


def test_a_replica_with_state_ignores_its_own_nonce():
    stage = with_an_order(Stage(ADAPTIVE, 3, NullMachine))
    made_new(stage, 2)
    operator(stage)
    stage.deliver(Begin)
    server_nonce = stage.replicas[2].startup.server_nonce
    stage.run(500 * MS)
    assert server_nonce
    assert have_the_order(stage)
    stage.replicas[2].on_message(CLIENT_BASE, Begin(0, server_nonce))
    assert have_the_order(stage)


def test_a_late_begin_command_begins_no_process_that_was_started_since():
    stage = blank()
    first = operator(stage)
    stage.deliver(Begin)
    stage.deliver(BeginReply)
    orders = stage.waiting(Begin)
    assert first.server_nonces
    with_an_order(stage)
    stage.crash(orders[0].source)
    made_new(stage, 0, 1, 2)
    for _ in range(2):  # the first copy makes each draw a server nonce
        stage.in_flight += orders
        stage.run(100 * MS)
    assert statuses(stage) == [WAITING] * 3


def test_the_observation_period_of_a_member_restarts_with_the_member():
    stage = blank()
    node = operator(stage, listen_ns=300 * MS)
    stage.run(250 * MS)
    made_new(stage, 1)
    stage.run(250 * MS)
    assert not node.server_nonces
    stage.run(250 * MS)
    assert statuses(stage) == [SERVING] * 3


def test_an_existing_identity_requires_the_lost_flag():
    stage = Stage(ADAPTIVE, 3, NullMachine)
    first, cluster_id = stage.replicas[0].group.first, stage.replicas[0].group.cluster_id
    made_new(stage, 0, start=Start(first=first))
    made_new(stage, 1, 2, start=AS_NEW)
    stage.lose()
    node = operator(stage)
    stage.run(300 * MS)
    assert SERVING not in statuses(stage)
    assert "according to replica 0" in node.objections[0]
    operator(stage, lost=True)
    stage.run(200 * MS)
    assert statuses(stage) == [SERVING] * 3
    assert stage.replicas[0].group.cluster_id != cluster_id


@pytest.mark.parametrize("durable", [False, True])
def test_a_bootstrap_that_cannot_complete_is_restarted(durable):
    """Only r0 has heard of all, and the other two have been replaced since."""
    stage = blank(durable=durable)
    node = operator(stage)
    stage.settle(lambda flight: not isinstance(flight.message, BootstrapReply) or flight.destination == 0)
    assert (bool(node.server_nonces), [bool(replica.group.cluster_id) for replica in stage.replicas]) == (True, [True, False, False])
    made_new(stage, 1, 2)
    stage.run(300 * MS)
    assert SERVING not in statuses(stage)
    operator(stage)
    stage.run(300 * MS)
    with_an_order(stage)
    if durable:
        stage.crash(0)
        stage.restart(0)
    stage.run(300 * MS)
    assert have_the_order(stage)


def test_a_backup_is_read_only_when_a_cluster_is_to_begin():
    def gone():
        raise ConfigurationError("cannot be read", file="orders.backup")

    stage = with_an_order(Stage(ADAPTIVE, 3, NullMachine))
    made_new(stage, 0, start=Start(backup=gone))
    stage.run(500 * MS)
    assert have_the_order(stage)
    made_new(stage, 0, 1, 2, start=Start(backup=gone))
    node = operator(stage)
    stage.run(100 * MS)
    assert node.objections == ["replica 0 cannot bootstrap from its backup: orders.backup: cannot be read"]


def unreadable():
    raise ConfigurationError("cannot be read", file="orders.backup")
    yield


@pytest.mark.parametrize("backup", [lambda: next(unreadable()), lambda: Backup(b"name", b"life", unreadable())], ids=["head", "records"])
def test_a_host_bootstraps_nothing_without_its_backup(backup):
    stage = blank(1)
    made_new(stage, 0, start=Start(bootstrap=True, backup=backup))
    assert stage.ports[0].stopped == "cannot bootstrap the cluster without its backup: orders.backup: cannot be read"
    assert statuses(stage) != [SERVING]


@pytest.mark.parametrize("remains", ["epoch", "view", "entry"])
def test_a_replica_with_remains_of_a_state_takes_part_in_no_bootstrap(remains):
    stage = blank()
    made_new(stage, 0, start=Start(membership=members(3) if remains == "epoch" else None))
    replica = stage.replicas[0]
    if remains == "view":
        replica.group.view = 3
    if remains == "entry":
        replica.state.append(Request(CLIENT_BASE, OPEN_SESSION, 7, 0, 0, ()))
    replica.on_message(CLIENT_BASE, Begin(1))
    assert [flight.message.server_nonce for flight in stage.waiting(BeginReply)] == [0]


def test_a_replica_with_remains_of_a_state_does_not_join_a_bootstrap_of_the_others():
    stage = blank()
    stage.replicas[0].group.view = 3
    made_new(stage, 1, 2, start=Start(bootstrap=True))
    stage.run(50 * MS)
    assert statuses(stage)[0] == WAITING


def refused_as_known(*, by_one_that_begins, durable=False):
    """r0 has begun a bootstrap by its start line, and r1 answers that it knows an earlier start of r0."""
    stage = blank(durable=durable)
    made_new(stage, 0, start=Start(bootstrap=True))
    replica = stage.replicas[0]
    earlier = (replica.group.incarnation ^ 1, 0, 0)
    nonce = stage.waiting(Bootstrap)[0].message.nonce
    replica.on_message(1, BootstrapReply(nonce, earlier, earlier, b"" if by_one_that_begins else None))
    assert (statuses(stage)[0], replica.group.first) == (WAITING, (0, 0, 0))
    return stage


@pytest.mark.parametrize("by_one_that_begins", [True, False])
def test_a_replica_that_was_refused_begins_again_only_if_no_member_has_had_state(by_one_that_begins):
    stage = refused_as_known(by_one_that_begins=by_one_that_begins)
    stage.run(50 * MS)
    assert statuses(stage) == ["bootstrapping" if by_one_that_begins else WAITING, WAITING, WAITING]


def test_a_replica_that_was_refused_does_not_go_on_with_that_bootstrap_after_a_restart():
    stage = refused_as_known(by_one_that_begins=False, durable=True)
    stage.crash(0)
    assert stage.restart(0).group.first == (0, 0, 0)


def test_a_begin_command_is_obeyed_once():
    stage = blank()
    operator(stage)
    stage.deliver(Begin)
    stage.deliver(BeginReply)
    (order,) = stage.waiting(Begin, to=0)
    stage.deliver_one(order, again=True)
    stage.lose(Bootstrap)
    stage.deliver_one(order)
    assert not stage.waiting(Bootstrap)


def test_a_member_with_state_gives_one_reply_and_no_nonce():
    stage = Stage(ADAPTIVE, 3, NullMachine)
    stage.replicas[0].on_message(CLIENT_BASE, Begin(1))
    assert [flight.message for flight in stage.waiting(BeginReply)] == [BeginReply(1, 0, SERVING)]


def test_a_service_hears_once_that_it_was_restored():
    times = []

    class Restorable(NullMachine):
        def restored(self, time_ns, entropy):
            times.append(time_ns)

    state = ReplicatedState(Restorable(), 10, 10)
    state.set_cluster_id(bytes(16))
    state.begin_with(b"life", ())
    assert times == [0]


@pytest.mark.parametrize(
    ("odd", "said"),
    [
        ({"wall_s": 86_400}, "the clock of replica 1 shows the year 1970"),
        ({"backup": "that of Monday"}, "(replica 0 with none, replica 1 with that of Monday)"),
    ],
)
def test_objections(odd, said):
    usual = BeginReply(0, 7, WAITING, wall_s=2_000_000_000)
    assert objections({0: usual, 1: usual}, 2, lost=False) == []
    assert said in objections({0: usual, 1: BeginReply(0, 7, WAITING, **odd)}, 2, lost=True)[0]


def test_a_replica_whose_recovery_cannot_end_is_not_said_to_have_state():
    replies = {0: BeginReply(0, 7, WAITING), 1: BeginReply(0, 0, "recovering")}
    assert objections(replies, 2, lost=True) == [
        "replica 1 is recovering from others that had state; if theirs is permanently lost, restart it"
    ]


def test_a_silent_member_may_have_the_state():
    assert advice(3, {0, 1}, ()).startswith("replicas 0, 1 have no state, and replica 2 may have it")


@pytest.mark.grid(in_ci=16)
@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(6, 60))])
def test_no_replacement_bootstraps_a_cluster_without_an_operator(seed):
    """Machines are replaced in any number, the network is cut, and messages come late and again."""
    random = Random(seed)
    stage = blank(durable=seed % 2 == 1)
    operators, cluster_ids, old = [], set(), []
    for _ in range(25):
        kind = random.random()
        if kind < 0.3:
            made_new(stage, *random.sample(range(3), random.choice([1, 1, 2, 3])))
        elif kind < 0.5:
            operators.append(operator(stage, lost=True))
        stage.in_flight += random.sample(old, min(len(old), 6))
        for _ in range(random.choice([0, 3, 12])):
            old += stage.waiting(Begin, BeginReply)[:2]
            if stage.in_flight:
                stage.deliver_one(random.choice(stage.in_flight))
        stage.run(random.choice([0, 5, 60]) * MS, without(random.choice([0, 1, 2, None, None, None])))
        for index in set(range(3)) - stage.nodes.keys():  # a supervisor
            stage.restart(index)
        cluster_ids |= {replica.group.cluster_id for replica in stage.replicas if replica.group.in_service}
        assert len(cluster_ids) <= sum(bool(node.server_nonces) for node in operators)


@pytest.mark.parametrize("durable", [False, True])
@pytest.mark.parametrize("heard_by", [(0,), (1,), (0, 1)])
def test_a_begin_command_that_comes_after_a_replica_has_joined_the_bootstrap_changes_nothing(durable, heard_by):
    """It would take a second first incarnation, and peers that know different ones would stop."""
    stage = blank(durable=durable)
    node = operator(stage)

    def is_late(flight):
        return flight.destination == 2 and isinstance(flight.message, Begin) and flight.message.server_nonce

    def is_lost(flight):
        is_reply = isinstance(flight.message, BootstrapReply)
        return is_late(flight) or (is_reply and (flight.source != 2 or flight.destination not in heard_by))

    for _ in range(3):
        stage.settle(lambda flight: not is_lost(flight))
        for replica in stage.replicas:
            replica.on_timer("startup")
    assert statuses(stage)[2] == "bootstrapping"
    joined = stage.replicas[2].group.incarnation
    assert [stage.replicas[index].group.first[2] for index in heard_by] == [joined] * len(heard_by)
    node.on_timer("ask")
    stage.settle(is_late)
    stage.run(500 * MS)
    assert (statuses(stage), node.is_obeyed) == ([SERVING] * 3, True)
    assert [replica.group.incarnations[2] for replica in stage.replicas] == [joined] * 3


@pytest.mark.parametrize(
    ("position", "options", "status"),
    [(9, {}, WAITING), (0, {}, SERVING), (9, {"lost": True}, SERVING), (9, {"listen_ns": 0}, SERVING)],
)
def test_an_observer_with_state_stops_an_operator_who_listens(position, options, status):
    stage = blank()
    node = operator(stage, **{"listen_ns": 100 * MS, **options})
    stage.replicas[1].on_message(address_for(Role.ADMIN, CLIENT_BASE), Join(("10.0.0.4", 7000), 1, position, server_nonce=b""))
    assert not stage.waiting(JoinReply)
    stage.run(500 * MS)
    assert statuses(stage) == [status] * 3
    assert ("the observer at 10.0.0.4:7000" in "".join(node.objections)) == (status == WAITING)
