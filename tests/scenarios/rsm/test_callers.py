"""Every replica gives a call the name of the key that has sent it, and no client can have another's."""

import pytest
from msgspec.structs import replace

from stretto import NotActive, NotPermitted, OperationFailed, catalog
from stretto.core.cluster_version import Since
from stretto.core.protocol import Backup, Start
from stretto.core.roles import FIRST_WITH_KEY
from stretto.core.timers import hold_call
from stretto.replication.messages import OPEN_SESSION, DatedRequest, Forward, Request
from stretto.replication.rsm.callers import _with_tag, caller_of, signed
from stretto.services.service import ServiceCodec, ServiceMachine
from stretto.testing import Stage, stage
from support.books import BILLING, CRON, NAMES, Books, give_keys

CODEC = ServiceCodec(Books)
MS = 1_000_000
PROTOCOLS = ["adaptive", "speculative", "multipaxos", "fastpaxos", "unreplicated"]


@pytest.fixture(autouse=True)
def keys(monkeypatch):
    give_keys(monkeypatch)


def begun(protocol="adaptive", **options):
    world = Stage(catalog.protocol(protocol), 1 if protocol == "unreplicated" else 3, lambda: ServiceMachine(Books), **options)
    world.run(100 * MS)
    return world


def call(world, client, method, *arguments):
    handle = world.call(client, CODEC.encode(method, arguments, {}), reads=method == "whoami")
    world.settle()
    while handle not in world.results:
        world.run(50 * MS)
    return CODEC.decode(method, world.results[handle])


def secret_of(world):
    return world.replicas[0].state.configuration.secret


def sessions_of(replica):
    return {record.opening.client: record.opening.caller for record in replica.state.sessions.records.values()}


@pytest.mark.thorough
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_each_key_has_its_name_and_its_methods_without_a_rollback(protocol):
    world = begun(protocol)
    cron, billing, view = world.client(), world.client(), world.replicas[0].view
    assert [call(world, client, "note", "a") for client in (cron, billing)] == ["cron", "billing"]
    assert {(replica.view, replica.state.rolled_back_operations) for replica in world.replicas} == {(view, 0)}
    with pytest.raises(NotPermitted, match="'cron' may not call mint"):
        call(world, cron, "mint")
    assert call(world, billing, "mint")


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", [*PROTOCOLS, "nopaxos", "deadline"])
def test_a_client_that_signs_a_name_with_the_secret_gets_no_session(protocol):
    world = begun(order="deadline") if protocol == "deadline" else begun(protocol)
    for nonce, claim in enumerate([(_with_tag(b"billing", CRON, secret_of(world)),), (b"\xff" * 99,) * 9]):
        request = Request(CRON, OPEN_SESSION, nonce, 0, 0, claim)
        for member in range(len(world.config.members)):
            world.send(CRON, member, DatedRequest(0, 0, False, request) if protocol == "deadline" else request)
    world.run(100 * MS)
    assert not any(map(sessions_of, world.replicas))


@pytest.mark.sampled
@pytest.mark.parametrize("order", ["arrival", "deadline"])
def test_a_client_cannot_use_the_address_or_the_session_of_another(order):
    world = begun(order=order)
    _, billing = world.client(), world.client()
    call(world, billing, "note", "a")
    [(session, record)] = world.replicas[0].state.sessions.records.items()
    for number, client in enumerate((BILLING, CRON), record.number + 1):
        request = Request(client, session, number, 0, 0, (CODEC.encode("note", ("stolen",), {}),))
        for replica in range(3):
            world.send(CRON, replica, DatedRequest(0, 0, False, request) if order == "deadline" else request)
        world.run(100 * MS)
    assert [list(replica.state.machine.service.notes) for replica in world.replicas] == [["a"]] * 3


def test_a_forward_keeps_a_signed_name_and_no_other(monkeypatch):
    world = begun("multipaxos")
    leader = world.replicas[world.replicas[0].leader]

    def forward(*openings):
        world.send((leader.leader + 1) % 3, leader.leader, Forward(leader.group.incarnations, leader.view, openings))
        world.run(100 * MS)
        return [sessions_of(replica) for replica in world.replicas]

    entry = signed(Request(BILLING, OPEN_SESSION, 5, 0, 0, ()), secret_of(world), world.ports[0])
    copied = Request(CRON, OPEN_SESSION, 6, 0, 0, entry.operations)  # release 0.8 would pass it on unchecked
    with monkeypatch.context() as patch:
        patch.setattr(stage.StagePort, "key_name", lambda port, client: None)  # the leader has met nobody
        assert forward(copied, entry) == [{BILLING: "billing"}] * 3
    assert forward(copied) == [{BILLING: "billing", CRON: "cron"}] * 3


def test_queries_have_names_without_a_log_entry_and_leave_none_behind():
    world = begun("speculative")
    clients = [world.client() for _ in NAMES]
    assert [call(world, client, "note", "a") for client in clients * 3] == [*NAMES.values()] * 3
    replica = world.replicas[0]
    last, whoami = replica.state.log.last, CODEC.encode("whoami", (), {})
    assert [call(world, client, "whoami") for client in clients * 3] == [*NAMES.values()] * 3
    assert replica.state.log.last == last
    assert replica.queries.query(whoami) is None
    assert CODEC.decode("whoami", replica.state.query_as("till", replica.queries.query, whoami)) == "till"


def test_a_query_whose_use_of_the_caller_was_overlooked_has_its_name_all_the_same(monkeypatch):
    monkeypatch.setattr("stretto.services.service.reads_caller", lambda service: False)
    world = begun("speculative")
    clients = [world.client() for _ in NAMES]
    assert [call(world, client, "whoami") for client in clients * 4] == [*NAMES.values()] * 4


def test_a_checkpoint_keeps_the_names():
    world = begun()
    call(world, world.client(), "note", "a")
    world.run(100 * MS)
    state = world.replicas[0].state
    state.request_checkpoint(state.committed)
    assert [record.opening.caller for record in state.replayed(ServiceMachine(Books)).sessions.records.values()] == ["cron"]


def test_a_session_from_before_the_rise_fails_with_the_remedy(monkeypatch):
    give_keys(monkeypatch, Since.CALLERS - 1)
    world = begun()
    cron, billing = world.client(), world.client()
    with pytest.raises(OperationFailed, match="stretto upgrade --cluster"):
        call(world, cron, "note", "a")
    leader = world.replicas[world.replicas[0].leader]
    assert not leader.versions.raise_cluster_version(Since.CALLERS, range(3))
    leader.advance()
    world.run(100 * MS)
    with pytest.raises(NotActive, match="restart it"):
        call(world, cron, "note", "a")
    assert [call(world, cron, "whoami"), call(world, billing, "note", "a")] == ["cron", "billing"]
    assert leader.state.count_unnamed_sessions() == 1


def test_with_nopaxos_a_call_fails_with_the_remedy():
    world = begun("nopaxos")
    with pytest.raises(NotActive, match="if the protocol is nopaxos, choose another"):
        call(world, world.client(), "note", "a")


def test_a_timers_call_needs_no_named_session():
    request = Request(FIRST_WITH_KEY + 1, 7, 1, 0, 0, (hold_call("alarms", is_held=False),))
    assert caller_of(request, begun().replicas[0].state.sessions) == "operator"


def test_the_hashes_in_replies_do_not_predict_the_randomness():
    state = begun().replicas[0].state
    seeds = {state._executed_hash(), state.log.last_hash}
    state.configuration = replace(state.configuration, secret=bytes(16))
    assert len(seeds | {state._executed_hash()}) == 3


@pytest.mark.thorough
@pytest.mark.parametrize("cluster_version", [Since.CALLERS - 1, Since.CALLERS])
def test_a_restore_renews_the_secret(monkeypatch, cluster_version):
    give_keys(monkeypatch, cluster_version)
    world = begun()
    state = world.replicas[0].state
    monkeypatch.setattr(stage, "BOOTSTRAP", Start(bootstrap=True, backup=Backup(b"backup", state.cluster_id, state.records())))
    monkeypatch.setattr(stage.StagePort, "secret_bytes", bytes)
    monkeypatch.setattr(stage.StagePort, "wall_ns", 10**18, raising=False)
    restored = begun()
    restored.run(2_000 * MS)
    configuration = restored.replicas[0].state.configuration
    assert (configuration.cluster_version, configuration.number_floor > 0) == (cluster_version, True)
    assert configuration.secret == (bytes(16) if cluster_version >= Since.CALLERS else b"")
