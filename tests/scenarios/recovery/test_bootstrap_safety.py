"""A bootstrap happens once: a replica that has lived before is never taken for new, whatever it hears and whatever it misses."""

from collections.abc import Callable
from typing import cast

import msgspec
import pytest
from acting import MS, later, open_sessions, operations

from stretto.apps.kv import KeyValueStore
from stretto.core.config import Limits
from stretto.core.incarnations import new_incarnation, start_number
from stretto.core.protocol import Backup, Start
from stretto.core.state_machine import NullMachine
from stretto.protocols.adaptive import ADAPTIVE
from stretto.protocols.adaptive.messages import AdaptiveReply
from stretto.protocols.adaptive.replica import AdaptiveReplica
from stretto.protocols.unreplicated import UNREPLICATED
from stretto.replication.group import Status, cluster_id_of
from stretto.replication.messages import (
    Bootstrap,
    BootstrapReply,
    GetIncarnations,
    IncarnationsReply,
    Prepare,
    Recover,
    Request,
    StartView,
    StartViewChange,
    StoredChunk,
)
from stretto.replication.recovery.startup import Startup
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing.stage import InFlight, Stage, StagePort

Bits = Callable[[int], int]


def most(bits: int) -> int:
    """The greatest random number: this start has the greater incarnation of two."""
    return (1 << bits) - 1


def least(bits: int) -> int:
    """The least random number: this start has the lesser incarnation of two."""
    return 0


def replicas_of(stage: Stage) -> list[AdaptiveReplica]:
    return cast(list[AdaptiveReplica], stage.replicas)


def bootstrap(stage: Stage, index: int, monkeypatch: pytest.MonkeyPatch, bits: Bits) -> AdaptiveReplica:
    """Start a replica as if for the first time; these are its random bits."""
    make_port = Stage._port

    def port(stage: Stage, address: int) -> StagePort:
        made = make_port(stage, address)
        patch.setattr(made.random, "getrandbits", bits)
        return made

    with monkeypatch.context() as patch:
        patch.setattr(Stage, "_port", port)
        return cast(AdaptiveReplica, stage.bootstrap(index))


def mistaken_start(stage: Stage, monkeypatch: pytest.MonkeyPatch, bits: Bits, ticks: int = 12) -> AdaptiveReplica:
    """r2 has lost its memory, is started as if for the first time, and receives nothing for its first ticks.

    What it says last is in flight.
    """
    stage.crash(2)
    stage.lose()
    r2 = bootstrap(stage, 2, monkeypatch, bits)
    for _ in range(ticks):
        stage.lose()
        stage.fire(2, "startup")
    return r2


def is_taken_for_new(stage: Stage, replica: AdaptiveReplica) -> bool:
    return replica in stage.nodes.values() and replica.group.in_service and replica.state.log.last == 0


def without(*addresses: int) -> Callable[[InFlight], bool]:
    return lambda flight: not {flight.source, flight.destination} & set(addresses)


@pytest.mark.parametrize("bits", [most, least])
@pytest.mark.parametrize("last", [Recover, Bootstrap])
def test_a_mistaken_start_recovers_whatever_comes_first(monkeypatch: pytest.MonkeyPatch, bits: Bits, last: type) -> None:
    """It also asks to recover, since it has waited for long. That must not teach its number to those who then say that they know it."""
    stage = Stage(ADAPTIVE, 3, NullMachine)
    open_sessions(stage, 2)
    r2 = mistaken_start(stage, monkeypatch, bits)
    assert stage.waiting(Recover, source=2)
    assert stage.waiting(Bootstrap, source=2)
    for kind in (Recover, Bootstrap) if last is Bootstrap else (Bootstrap, Recover):
        stage.deliver(kind, source=2)
    stage.deliver(BootstrapReply, to=2)
    assert not is_taken_for_new(stage, r2)
    assert r2.group.status is Status.LOST_STATE
    stage.run(200 * MS)
    assert r2.group.in_service
    assert operations(r2, 1) == operations(replicas_of(stage)[0], 1)


@pytest.mark.parametrize("bits", [most, least])
def test_a_start_view_does_not_teach_a_mistaken_start_a_number(monkeypatch: pytest.MonkeyPatch, bits: Bits) -> None:
    stage = Stage(ADAPTIVE, 3, NullMachine)
    open_sessions(stage, 2)
    stage.crash(2)
    stage.lose()
    r2 = bootstrap(stage, 2, monkeypatch, bits)
    stage.lose()
    first = r2.group.incarnation
    for replica in replicas_of(stage)[:2]:
        replica.view_change.start(1, "scenario")
    stage.settle(lambda flight: without(2)(flight) or isinstance(flight.message, StartView))
    assert r2.group.incarnation == first
    for _ in range(12):
        stage.lose()
        stage.fire(2, "startup")
    stage.deliver(source=2)
    stage.deliver(BootstrapReply, to=2)
    assert not is_taken_for_new(stage, r2)


@pytest.mark.parametrize("bits", [most, least])
def test_completed_calls_survive_a_mistaken_bootstrap(monkeypatch: pytest.MonkeyPatch, bits: Bits) -> None:
    codec = ServiceCodec(KeyValueStore)
    stage = Stage(ADAPTIVE, 3, lambda: ServiceMachine(KeyValueStore))
    (client,) = open_sessions(stage, 1)
    r0 = replicas_of(stage)[0]
    put = stage.call(client, codec.encode("put", (b"k", b"v")))
    stage.deliver(Request, to=0)
    stage.deliver(Request, to=2)
    stage.lose(Request)
    r0.slow_path.activate()
    stage.deliver(Prepare, to=2)
    stage.deliver(AdaptiveReply)
    codec.decode("put", cast(bytes, stage.results[put]))  # r0 and r2 have it; r1 lacks it
    mistaken_start(stage, monkeypatch, bits)
    stage.deliver(source=2)
    stage.deliver(BootstrapReply, to=2)
    stage.lose()
    stage.run(2_000 * MS, without(0))  # r0 is cut off, and has forgotten nothing
    get = stage.call(client, codec.encode("get", (b"k",)))
    stage.run(2_000 * MS, without(0))
    assert get not in stage.results or codec.decode("get", cast(bytes, stage.results[get])) == b"v"


@pytest.mark.parametrize("bits", [most, least])
def test_a_correct_start_after_the_mistake_is_not_taken_for_new(monkeypatch: pytest.MonkeyPatch, bits: Bits) -> None:
    """With a disk: the mistake is recorded there. The replica was stopped, is restarted correctly, and again receives nothing."""
    stage = Stage(ADAPTIVE, 3, NullMachine, durable=True)
    open_sessions(stage, 2)
    stage.ports[2].records = []
    mistaken_start(stage, monkeypatch, bits)
    stage.crash(2)
    stage.lose()
    r2 = cast(AdaptiveReplica, stage.restart(2))
    for _ in range(12):
        stage.lose()
        stage.fire(2, "startup")
    stage.deliver(source=2)
    stage.deliver(BootstrapReply, to=2)
    assert not is_taken_for_new(stage, r2)
    stage.run(200 * MS)
    assert r2.group.in_service
    assert operations(r2, 1) == operations(replicas_of(stage)[0], 1)


@pytest.mark.parametrize("bits", [most, least])
def test_a_recovering_replica_ignores_a_mistaken_bootstrap(monkeypatch: pytest.MonkeyPatch, bits: Bits) -> None:
    """Of five, r3 has lost its memory and is started as if for the first time; r2 has lost its own and recovers. Both are within f."""
    stage = Stage(ADAPTIVE, 5, NullMachine)
    open_sessions(stage, 1)
    for index in (2, 3):
        stage.crash(index)
    stage.lose()
    first = replicas_of(stage)[0].group.first
    bootstrap(stage, 3, monkeypatch, bits)
    stage.lose()
    r2 = cast(AdaptiveReplica, stage.restart(2))
    stage.deliver(GetIncarnations, source=2, to=3)
    stage.deliver(IncarnationsReply)
    stage.deliver(GetIncarnations, source=2, to=0)
    stage.deliver(GetIncarnations, source=2, to=1)
    stage.deliver(IncarnationsReply)
    assert r2.group.status is Status.LOST_STATE, "two of its three answers count"
    stage.deliver(GetIncarnations, source=2, to=4)
    stage.deliver(IncarnationsReply)
    assert (r2.group.status, r2.group.first) == (Status.RECOVERING, first)
    stage.run(200 * MS)
    assert r2.group.in_service


def started_twice() -> Stage:
    """A bootstrap in which r2 crashes and is started again as if for the first time. r0 knows its first incarnation, r1 its second."""
    stage = Stage(ADAPTIVE, 3, NullMachine)
    for index in range(3):
        stage.crash(index)
    stage.lose()
    for index in range(3):
        stage.bootstrap(index)
    stage.deliver(Bootstrap, source=0, to=2)
    stage.deliver(BootstrapReply, to=0)
    stage.crash(2)
    stage.lose()
    stage.bootstrap(2)
    stage.fire(1, "startup")
    stage.deliver(Bootstrap, source=1, to=2)
    stage.deliver(BootstrapReply, to=1)
    stage.lose(source=0), stage.lose(source=1)
    return stage


def test_a_replica_that_is_started_twice_recovers() -> None:
    stage = started_twice()
    stage.run(200 * MS)
    assert [replica.metrics()["status"] for replica in stage.replicas] == ["normal"] * 3
    assert len({replica.group.first for replica in replicas_of(stage)}) == 1


def test_a_bootstrap_goes_on_when_two_of_five_are_restarted() -> None:
    """r0 has heard of the previous start of r3, r1 of that of r4, and nobody of both. So nobody ever knew all first incarnations."""
    stage = Stage(ADAPTIVE, 5, NullMachine)
    for index in range(5):
        stage.crash(index)
    stage.lose()
    for index in range(5):
        stage.bootstrap(index)
    for knowing, previous in ((0, 3), (1, 4)):
        stage.deliver(Bootstrap, source=knowing, to=previous)
        stage.deliver(BootstrapReply, source=previous, to=knowing)
        stage.crash(previous)
    stage.lose()
    for previous in (3, 4):
        stage.restart(previous)
    stage.run(200 * MS)
    assert [replica.metrics()["status"] for replica in stage.replicas] == ["normal"] * 5


def test_two_conflicting_reported_bootstraps_stop_the_replicas() -> None:
    """r0 and r1 hear of each other at the same time. Each has said all first incarnations then, with another one of r2."""
    stage = started_twice()
    for index in range(2):
        stage.fire(index, "startup")
    stage.lose(to=2)
    stage.deliver(Bootstrap)
    stage.deliver(BootstrapReply)
    r0, r1, _ = replicas_of(stage)
    assert r0.group.cluster_id != r1.group.cluster_id != b""
    stage.run(50 * MS)
    assert not any(replica.group.in_service for replica in (r0, r1))
    reasons = [details["reason"] for _, event, details in stage.reports if event == "stopped"]
    assert any("took part in a different bootstrap" in reason for reason in reasons)


def test_packets_of_an_earlier_cluster_teach_nothing() -> None:
    """The cluster is re-created, empty, and the network still has packets of the previous one."""
    stage = Stage(ADAPTIVE, 3, NullMachine)
    (client,) = open_sessions(stage, 1)
    r0, *_ = replicas_of(stage)
    stage.call(client, b"old")
    stage.deliver(Request)
    r0.slow_path.activate()
    r0.leader_log.send_heartbeat()
    for replica in replicas_of(stage)[1:]:
        replica.view_change.start_next("scenario")
    old = [flight for flight in stage.in_flight if flight.source < 3]
    cluster_id = r0.group.cluster_id
    for index in range(3):
        stage.crash(index)
    stage.lose()
    for index in range(3):
        stage.bootstrap(index)
    asked = stage.waiting(Bootstrap)
    for flight in asked:  # one reply to each is late
        stage.deliver_one(flight)
    late = stage.waiting(BootstrapReply)
    stage.settle()
    assert all(replica.group.in_service and replica.group.cluster_id != cluster_id for replica in replicas_of(stage))
    known = replicas_of(stage)[0].group.incarnations
    for flight in [*old, *asked, *late]:
        stage.in_flight.append(flight)
        stage.deliver_one(flight)
    stage.settle()
    stage.run(100 * MS)
    assert [replica.group.incarnations for replica in replicas_of(stage)] == [known] * 3
    assert [replica.view for replica in replicas_of(stage)] == [0] * 3


def test_the_first_view_admits_no_second_incarnation() -> None:
    """r0 and r2 are in service and have completed a call. r2 loses its memory. r1, who enters view 0 late, must not go on with that r2."""
    stage = Stage(ADAPTIVE, 3, NullMachine)
    for index in range(3):
        stage.crash(index)
    stage.lose()
    for index in range(3):
        stage.bootstrap(index)
    stage.run(50 * MS, lambda flight: not (isinstance(flight.message, BootstrapReply) and (flight.source, flight.destination) == (2, 1)))
    assert [replica.metrics()["status"] for replica in stage.replicas] == ["normal", "bootstrapping", "normal"]
    client = stage.client()
    done = stage.call(client, b"a")
    stage.run(60 * MS, without(1))
    assert stage.results[done] == b"", "r0, the leader, and r2 have completed it"
    stage.crash(2)
    stage.lose()
    stage.restart(2)
    stage.deliver(GetIncarnations, source=2)
    stage.deliver(IncarnationsReply, to=2)
    stage.lose()
    stage.fire(1, "startup")
    stage.deliver(Bootstrap, source=1, to=2)
    stage.deliver(BootstrapReply, source=2, to=1)
    assert stage.replicas[1].metrics()["status"] == "normal"
    stage.lose()
    stage.run(1_000 * MS, without(0))  # r0 is cut off, and has forgotten nothing
    lost = stage.call(client, b"b")
    stage.run(1_000 * MS, without(0))
    r1 = replicas_of(stage)[1]
    assert lost not in stage.results or b"a" in operations(r1, 1)
    stage.run(3_000 * MS)
    assert all(b"a" in operations(replica, 1) for replica in replicas_of(stage))


def begin_again(stage: Stage, index: int, start: Start) -> AdaptiveReplica:
    """End a replica, and start it with nothing but what `start` says."""
    stage.crash(index)
    stage.lose()
    stage.replicas[index] = stage._begin(index, start)
    return replicas_of(stage)[index]


def test_a_replica_that_has_served_ignores_the_bootstrap_flag() -> None:
    stage = Stage(ADAPTIVE, 3, NullMachine)
    open_sessions(stage, 1)
    r2 = begin_again(stage, 2, Start(bootstrap=True, first=replicas_of(stage)[0].group.first))
    assert r2.group.status is Status.LOST_STATE
    stage.run(200 * MS)
    assert r2.group.in_service
    assert operations(r2, 1) == operations(replicas_of(stage)[0], 1)


def test_a_replica_that_has_been_in_service_in_another_cluster_stops() -> None:
    stage = Stage(ADAPTIVE, 3, NullMachine)
    open_sessions(stage, 1)
    begin_again(stage, 2, Start(first=(1 << 41, 2 << 41, 3 << 41)))
    stage.settle()
    assert "the other replicas have a different cluster ID" in str(stage.ports[2].stopped)


def test_a_single_replica_cannot_recover() -> None:
    stage = Stage(UNREPLICATED, 1, NullMachine)
    stage.crash(0)
    stage.restart(0)
    stage.run(1_500 * MS)
    assert stage.replicas[0].metrics()["status"] == "lost state"
    assert stage.reports[-1][2]["reason"].startswith("no member has any state. If this cluster is new: stretto begin.")


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_replica_that_was_taken_for_new_and_is_not_asks_all_once_more(is_interrupted: bool) -> None:
    """r2 has lost its state while the others start for the first time. Nobody knew of an earlier start of it, until r1 does.

    `is_interrupted`: whether r2 is started again meanwhile, and goes on with its bootstrap by its
    data.
    """
    stage = Stage(ADAPTIVE, 3, NullMachine, durable=is_interrupted)
    for index in range(3):
        stage.crash(index)
    for index in (0, 1):
        stage.bootstrap(index)
    stage.lose()
    r0, r1, _ = replicas_of(stage)
    stage.ports[2].records = []
    r2 = cast(AdaptiveReplica, stage.restart(2))
    stage.deliver(GetIncarnations)
    stage.deliver(IncarnationsReply)
    if is_interrupted:
        stage.crash(2)
        r2 = cast(AdaptiveReplica, stage.restart(2))
    statuses = [r2.group.status]
    own = r2.group.incarnation
    for source, known in ((0, own), (1, own + 1)):
        first = (r0.group.incarnation, r1.group.incarnation, known)
        r2.on_message(source, BootstrapReply(r2.startup._nonce, first, first, b""))
        statuses.append(r2.group.status)
    assert statuses == [Status.BOOTSTRAPPING, Status.BOOTSTRAPPING, Status.LOST_STATE]
    assert [flight.destination for flight in stage.waiting(GetIncarnations, source=2)] == [0, 1]
    for reported in ((*first[:2], 0), first):
        r2.on_message(0, IncarnationsReply(r2.startup._nonce, reported, reported, True))
        assert r2.group.status is Status.LOST_STATE, "the other answer was to an earlier question"
    for source in (0, 1):  # both have been started again since, and nobody knows an earlier start of r2 any more
        r2.on_message(source, IncarnationsReply(r2.startup._nonce, (*first[:2], 0), (*first[:2], 0), True))
    assert r2.group.status is Status.BOOTSTRAPPING
    assert r2.group.incarnation not in (0, own), "this is another first start"


@pytest.mark.parametrize("odd", [0, 1, 2])
def test_replicas_that_begin_with_different_backups_do_not_begin(odd: int, monkeypatch: pytest.MonkeyPatch) -> None:
    begin = Startup.begin

    def with_backup(startup: Startup, start: Start) -> None:
        begin(startup, Start(bootstrap=True, backup=Backup(b"of yesterday", b"", ()) if startup.group.index == odd else None))

    monkeypatch.setattr(Startup, "begin", with_backup)
    stage = Stage(ADAPTIVE, 3, NullMachine)
    stage.run(500 * MS)
    assert not any(replica.group.in_service for replica in replicas_of(stage))
    reasons = [details["reason"] for _, event, details in stage.reports if event == "stopped"]
    assert reasons
    assert all("start all of them with the same --restore" in reason for reason in reasons)


def lost_among_five() -> tuple[Stage, AdaptiveReplica, list[tuple[int, ...]]]:
    """r4 of five has lost its state and asks. The first incarnations of all, for two different cluster IDs."""
    stage = Stage(ADAPTIVE, 5, NullMachine)
    first = replicas_of(stage)[0].group.first
    return stage, begin_again(stage, 4, Start()), [first, tuple(incarnation + 1 for incarnation in first)]


def tell(replica: AdaptiveReplica, source: int, first: tuple[int, ...]) -> Status:
    """Answer its request with these first incarnations. Returns what it does then."""
    replica.on_message(source, IncarnationsReply(replica.startup._nonce, first, first, True))
    return replica.group.status


def test_a_replica_that_has_lost_its_state_is_taken_for_new_only_when_nobody_knows_it() -> None:
    """A bootstrap is under way. The last of four answers shows an earlier start of r4; then another one comes in its place."""
    _, r4, (first, _) = lost_among_five()
    for source in range(3):
        assert tell(r4, source, tuple(first[source] * (member == source) for member in range(5))) is Status.LOST_STATE
    assert tell(r4, 3, (0, 0, 0, first[3], first[4])) is Status.LOST_STATE
    assert tell(r4, 3, (0, 0, 0, first[3], 0)) is Status.BOOTSTRAPPING


def test_a_bootstrap_known_to_a_single_replica_may_be_forgotten() -> None:
    """r3 was the first to know all, with an earlier start of r4. Then it is started again, and nobody knows of that any more."""
    _, r4, (first, _) = lost_among_five()
    for source in range(3):
        assert tell(r4, source, (*first[:3], 0, 0)) is Status.LOST_STATE
    assert tell(r4, 3, first) is Status.LOST_STATE
    assert tell(r4, 3, (0,) * 5) is Status.BOOTSTRAPPING


def test_a_mistaken_bootstrap_does_not_stop_a_recovering_replica() -> None:
    """Only those that name all first incarnations can be of another cluster."""
    stage, r4, (first, other) = lost_among_five()
    for source in range(3):
        tell(r4, source, tuple(other[source] * (member == source) for member in range(5)))
    assert tell(r4, 3, first) is Status.LOST_STATE
    assert stage.ports[4].stopped is None
    assert tell(r4, 0, first) is Status.LOST_STATE
    assert tell(r4, 1, first) is Status.RECOVERING


def test_two_that_recover_do_not_hold_each_other_up() -> None:
    """r3 asks r4, whose own request is being answered."""
    _, r4, (first, _) = lost_among_five()
    nonce = r4.startup._nonce
    r4.on_message(3, GetIncarnations(7))
    for source in range(3):
        r4.on_message(source, IncarnationsReply(nonce, first, first, True))
    assert r4.group.status is Status.RECOVERING


def test_a_replica_that_starts_for_the_first_time_asks_to_recover_when_it_has_waited() -> None:
    """All others may be in service, except for one that has failed. Who has lost its state has no incarnation yet with which to ask."""
    stage = Stage(ADAPTIVE, 3, NullMachine)
    for index, start in ((1, Start(bootstrap=True)), (2, Start())):
        begin_again(stage, index, start)
        asked = []
        for _ in range(11):
            stage.lose()
            stage.fire(index, "startup")
            asked.append(len(stage.waiting(Recover, source=index)))
        assert asked == ([0] * 9 + [2, 2] if start.bootstrap else [0] * 11)


def test_a_replica_records_the_cluster_id_when_it_enters_service(monkeypatch: pytest.MonkeyPatch) -> None:
    """So it is not taken for new later, even if it has no disk."""
    noted: list[tuple[int, ...]] = []
    monkeypatch.setattr(StagePort, "identify", lambda port, first: noted.append(tuple(first)))
    stage = Stage(ADAPTIVE, 3, NullMachine)
    first = replicas_of(stage)[0].group.first
    assert set(noted) == {first}
    noted.clear()
    begin_again(stage, 2, Start())
    assert noted == []
    stage.run(100 * MS)
    assert set(noted) == {first}
    assert {replica.state.cluster_id for replica in replicas_of(stage)} == {cluster_id_of(first)}, (
        "no log of another one has a hash in common"
    )


def test_a_long_startup_wait_is_reported() -> None:
    stage = Stage(ADAPTIVE, 3, NullMachine)
    begin_again(stage, 1, Start())
    begin_again(stage, 2, Start(bootstrap=True))
    stage.run(2_500 * MS, lambda flight: flight.destination == 0)
    waiting = [(address, details["status"]) for address, event, details in stage.reports if event == "waits to come into service"]
    assert waiting == [(1, "lost state"), (2, "bootstrapping")] * 2


@pytest.mark.sampled
@pytest.mark.parametrize("durable", [False, True])
@pytest.mark.parametrize("checkpoint_operations", [4, 100])
def test_a_bootstrap_with_a_backup_begins_with_its_state(durable: bool, checkpoint_operations: int) -> None:
    """Whether that is a checkpoint or all entries; also if the replicas are started again before anything else happens."""
    codec = ServiceCodec(KeyValueStore)
    previous = Stage(ADAPTIVE, 3, lambda: ServiceMachine(KeyValueStore), limits=Limits(checkpoint_operations=checkpoint_operations))
    client = previous.client()
    for number in range(9):
        previous.call(client, codec.encode("put", (b"k", b"%d" % number)))
        previous.run(50 * MS)
    source = replicas_of(previous)[0]
    assert (source.state.log.start > 0) == (checkpoint_operations == 4)
    backup = Backup(b"of yesterday", source.group.cluster_id, source.state.records())
    stage = Stage(ADAPTIVE, 3, lambda: ServiceMachine(KeyValueStore), durable=durable)
    for index in range(3):
        stage.crash(index)
        stage.ports[index].records = []
    stage.lose()
    for index in range(3):
        stage._begin_again(index, Start(bootstrap=True, backup=backup))
    stage.run(50 * MS)
    assert [replica.group.status for replica in replicas_of(stage)] == [Status.NORMAL] * 3
    if durable:
        for index in range(3):
            stage.crash(index)
        for index in range(3):
            stage.restart(index)
    assert [replica.state.committed for replica in replicas_of(stage)] == [3] * 3, "the backup, the rise and the number floor"
    assert not replicas_of(stage)[0].state.sessions.records
    got = stage.call(stage.client(), codec.encode("get", (b"k",)))
    stage.run(100 * MS)
    assert codec.decode("get", cast(bytes, stage.results[got])) == b"8"


class NewerStore(KeyValueStore):
    """The store of a later release."""

    version = 2


@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_older_code_does_not_begin_with_a_backup(has_checkpoint: bool) -> None:
    """Once, it executed the entries of a backup as its own version, so that what only the later one has was lost."""
    previous = Stage(ADAPTIVE, 3, lambda: ServiceMachine(NewerStore))
    previous.run(2_000 * MS)
    open_sessions(previous, 1)
    source = replicas_of(previous)[0]
    assert (source.state.configuration.version, source.state.log.start) == (2, 0)
    backup = Backup(b"of yesterday", source.group.cluster_id, source.state.records() if has_checkpoint else source.state.log.entries(1))
    stage = Stage(ADAPTIVE, 3, lambda: ServiceMachine(KeyValueStore))
    for index in range(3):
        stage.crash(index)
    stage.lose()
    for index in range(3):
        stage._begin_again(index, Start(bootstrap=True, backup=backup))
    stage.run(50 * MS)
    assert not any(replica.group.in_service for replica in replicas_of(stage))
    assert any("the backup does not fit this service" in str(stage.ports[index].stopped) for index in range(3))


def test_replies_from_before_a_restart_complete_no_bootstrap() -> None:
    """r2 has lost its state meanwhile, and asks for its incarnation. Its previous answer comes after that."""
    stage = Stage(ADAPTIVE, 3, NullMachine)
    r0 = begin_again(stage, 0, Start(bootstrap=True))
    own = r0.group.incarnation
    reply = BootstrapReply(r0.startup._nonce, (own, own + 1, own + 2), (own, own + 1, own + 2), b"")
    r0.on_message(1, reply)
    r0.on_message(2, GetIncarnations(7))
    r0.on_message(2, reply)
    assert not r0.group.in_service
    r0.on_message(2, msgspec.structs.replace(reply, nonce=r0.startup._nonce))
    assert r0.group.in_service


def test_a_replica_that_completes_its_bootstrap_knows_who_has_lost_its_state_since() -> None:
    """The others have been in service meanwhile. What r2 said before does not count any more."""
    r0 = begin_again(Stage(ADAPTIVE, 3, NullMachine), 0, Start(bootstrap=True))
    own = r0.group.incarnation
    first = (own, own + 1, own + 2)
    known = (*first[:2], new_incarnation(2, cluster_id_of(first), 0))
    r0.on_message(1, BootstrapReply(r0.startup._nonce, first, known, None))
    assert (r0.group.first, r0.group.incarnations) == (first, known)


def test_repeated_requests_do_not_block_a_bootstrap() -> None:
    """r0 is slow: whenever a reply reaches it, r2 has asked once more since r0's own request."""
    stage = Stage(ADAPTIVE, 3, NullMachine)
    r0 = begin_again(stage, 0, Start(bootstrap=True))
    r0.on_message(2, GetIncarnations(7))
    own, nonce = r0.group.incarnation, r0.startup._nonce
    for peer in (1, 2):
        r0.on_message(2, GetIncarnations(7))
        r0.on_message(peer, BootstrapReply(nonce, (own, own + 1, own + 2), (own, own + 1, own + 2), b""))
    assert r0.group.in_service


def test_a_reply_to_a_previous_process_teaches_nothing() -> None:
    """All were stopped during their bootstrap, and start over. Of the others, the reply names first incarnations that are gone."""
    stage, late = Stage(ADAPTIVE, 3, NullMachine), list[InFlight]()
    for _ in range(2):
        for index in range(3):
            stage.crash(index)
        stage.lose()
        for index in range(3):
            stage.bootstrap(index)
        if not late:
            stage.deliver(Bootstrap)
            late = stage.waiting(BootstrapReply, to=0)
    r0 = replicas_of(stage)[0]
    known = r0.group.first
    assert len(late) == 2
    for flight in late:
        r0.on_message(flight.source, flight.message)
    assert r0.group.first == known


def test_a_replica_that_recovers_takes_a_higher_incarnation_than_any_it_hears_of() -> None:
    """Other processes of r2 have taken some meanwhile, and are over."""
    stage = Stage(ADAPTIVE, 3, NullMachine)
    open_sessions(stage, 1)
    r2 = begin_again(stage, 2, Start())
    stage.deliver(GetIncarnations)
    stage.deliver(IncarnationsReply)
    assert (r2.group.status, start_number(r2.group.incarnation)) == (Status.RECOVERING, 2)
    known = later(r2, 2)
    for peer in stage.replicas[:2]:
        peer.group.learn(known)
    r2.on_message(0, StartViewChange(known, 1))
    stage.deliver(GetIncarnations)
    stage.deliver(IncarnationsReply)
    assert stage.ports[2].stopped is None
    assert start_number(r2.group.incarnation) == 4


def test_no_incarnation_matches_an_unknown_cluster_id() -> None:
    r0 = begin_again(Stage(ADAPTIVE, 3, NullMachine), 0, Start(bootstrap=True))
    assert not r0.group.is_of_this_cluster((0, 0, 0))


def test_first_incarnations_that_have_been_said_do_not_change() -> None:
    """r1 and r0 have said all of them. Then r2 answers, which was started once more as if for the first time."""
    r0 = begin_again(Stage(ADAPTIVE, 3, NullMachine), 0, Start(bootstrap=True))
    own = r0.group.incarnation
    known, other = (own, own + 1, own + 2), (0, 0, own + 7)
    for source, first in ((1, known), (2, other)):
        r0.on_message(source, BootstrapReply(r0.startup._nonce, first, first, b""))
        assert (r0.group.first, r0.group.in_service) == (known, False)


def restoring(late: tuple[int, ...]) -> tuple[Stage, Backup]:
    """A cluster with disks that begins with a backup. The `late` replicas know all first incarnations, and have not loaded it."""
    previous = Stage(ADAPTIVE, 3, NullMachine)
    open_sessions(previous, 1)
    previous.run(50 * MS)
    source = replicas_of(previous)[0]
    backup = Backup(b"of yesterday", source.group.cluster_id, source.state.records())
    stage = Stage(ADAPTIVE, 3, NullMachine, durable=True)
    for index in range(3):
        stage.crash(index)
        stage.ports[index].records = []
    stage.lose()
    replicas = [stage._begin_again(index, Start(bootstrap=True, backup=backup)) for index in range(3)]

    def keep(flight) -> bool:
        is_late = flight.destination in late and bool(replicas[flight.destination].group.cluster_id)
        return not (is_late and isinstance(flight.message, BootstrapReply))

    stage.run(30 * MS, keep)
    assert [index for index in range(3) if not replicas[index].group.in_service] == list(late)
    return stage, backup


def start_again(stage: Stage, index: int, backup: Backup | None) -> None:
    if index in stage.nodes:
        stage.crash(index)
    stage._begin_again(index, Start(records=list(stage.ports[index].records), backup=backup))


@pytest.mark.parametrize("late", [(0, 1, 2), (0, 1), (2,)])
@pytest.mark.parametrize("other", [None, Backup(b"of last year", b"", ())], ids=["none", "another"])
def test_an_interrupted_restore_goes_on_only_with_its_backup(late: tuple[int, ...], other: Backup | None) -> None:
    """Without it, the replicas would begin empty, and look healthy."""
    stage, backup = restoring(late)
    for index in late:
        start_again(stage, index, other)
    stage.run(200 * MS)
    assert all("start it with the same --restore" in str(stage.ports[index].stopped) for index in late)
    for index in late:
        start_again(stage, index, backup)
    stage.run(500 * MS)
    assert [(replica.group.status, replica.state.log.start) for replica in replicas_of(stage)] == [(Status.NORMAL, 1)] * 3


def test_a_restore_that_an_earlier_release_has_begun_goes_on() -> None:
    """Its record of the bootstrap names no backup."""
    stage, backup = restoring((2,))
    stage.ports[2].records = [Bootstrap(0) if isinstance(record, Bootstrap) else record for record in stage.ports[2].records]
    start_again(stage, 2, backup)
    stage.run(500 * MS)
    assert [(replica.group.status, replica.state.log.start) for replica in replicas_of(stage)] == [(Status.NORMAL, 1)] * 3


def test_a_replica_that_has_copied_the_restored_state_does_not_load_the_backup() -> None:
    """The others have admitted r2 to a later view. It ends when it has their checkpoint on disk, and not yet that view."""
    stage, backup = restoring((2,))
    stage.run(500 * MS, lambda flight: not isinstance(flight.message, BootstrapReply))
    records = stage.ports[2].records
    del records[max(place for place, record in enumerate(records) if isinstance(record, StoredChunk)) + 1 :]
    assert not any(isinstance(record, StartView) for record in records)
    start_again(stage, 2, backup)
    stage.run(500 * MS)
    assert [(replica.group.status, replica.state.log.start) for replica in replicas_of(stage)] == [(Status.NORMAL, 1)] * 3
