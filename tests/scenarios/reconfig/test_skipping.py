"""An operation that does not end is interrupted and skipped. Its outcome is one on all replicas, whoever of them has ended it."""

import sys
from functools import partial
from random import Random
from types import FrameType
from typing import Any, cast

import pytest
from acting import MS

from stretto.catalog import protocol
from stretto.core.config import Limits
from stretto.core.errors import StrettoError
from stretto.core.state_machine import SKIPPED, Interrupted, NullMachine, Undo
from stretto.lab.exploration.ledger import Ledger, operations_of
from stretto.protocols.nopaxos.messages import Sequenced
from stretto.replication.clients.session_client import SessionClient
from stretto.replication.messages import CONFIGURATION, Configuration, Request, ResultReply
from stretto.replication.replica import Replica
from stretto.testing.stage import Stage
from support.kinds import all_if_thorough

REPLICATED = ["adaptive", "speculative", "multipaxos", "multipaxos-batched", "fastpaxos", "nopaxos"]
EVERY = [*REPLICATED, "unreplicated"]


class SlowLedger(Ledger):
    """An operation that begins with "slow" ends only if it is not interrupted. `skips`: whether an operator interrupts it here."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self.skips = True
        self._cluster = cluster

    def execute(self, operation: bytes, time_ns: int, entropy: int) -> tuple[bytes, Undo]:
        if operation.startswith(b"slow") and self.skips:
            for replica in self._cluster.replicas:
                if cast(Any, replica.state.machine)._machine is self:
                    request = getattr(replica, "executing", None) or replica.state.log.entry_at(replica.state.log.last)
                    replica.interrupt(sys._getframe(), request.session, request.number)
        return super().execute(operation, time_ns, entropy)

    def interrupt(self, frame: FrameType) -> None:
        raise Interrupted


class Cluster:
    """A stage with such ledgers."""

    def __init__(self, name: str, n: int = 3, **options: Any) -> None:
        self.machines: list[SlowLedger] = []
        self.stage = Stage(protocol(name), 1 if name == "unreplicated" else n, self._machine, **options)
        self.stage.run(100 * MS)
        self.client = self.new_client()

    def _machine(self) -> SlowLedger:
        self.machines.append(SlowLedger(self))
        return self.machines[-1]

    def new_client(self) -> SessionClient:
        return cast(SessionClient, self.stage.client())

    @property
    def replicas(self) -> list[Replica]:
        return cast(list[Replica], self.stage.replicas)

    def begin(self, operation: bytes, client: SessionClient | None = None) -> int:
        handle = self.stage.call(client or self.client, operation)
        self.stage.run(300 * MS)
        return handle

    def call(self, operation: bytes) -> tuple[bytes, ...]:
        result = self.stage.results[self.begin(operation)]
        assert isinstance(result, bytes)
        return operations_of(result)

    def skip(self, session: int, number: int) -> None:
        """What hosts do when an operator asks; these replicas are not busy."""
        for replica in self.replicas:
            replica.skip(session, number)
        self.stage.run(300 * MS)

    def operations(self) -> tuple[bytes, ...]:
        """Those of all replicas, which have one state, and have found no difference."""
        self.stage.run(2_000 * MS)
        assert not [report for report in self.stage.reports if "differ" in report[1]]
        assert len({str(replica.state.sessions.snapshot()) for replica in self.replicas}) == 1
        (state,) = {replica.state.machine.snapshot() for replica in self.replicas}
        return operations_of(state)


def outstanding(client: SessionClient) -> tuple[int, int]:
    """The session and number of a client's only request."""
    (sent,) = client._sent.values()
    return sent.request.session, sent.request.number


@pytest.mark.parametrize("name", EVERY)
def test_an_operation_that_is_interrupted_everywhere_has_failed(name: str) -> None:
    cluster = Cluster(name)
    assert cluster.call(b"a") == (b"a",)
    assert cluster.stage.results[cluster.begin(b"slow")] == SKIPPED
    assert cluster.call(b"b") == (b"a", b"b")
    assert cluster.operations() == (b"a", b"b")


def test_an_operation_is_interrupted_on_the_slow_path():
    cluster = Cluster("adaptive")
    assert cluster.call(b"a") == (b"a",)
    cluster.replicas[0].slow_path.activate()
    assert cluster.replicas[0].leader_log.slow_path
    assert cluster.stage.results[cluster.begin(b"slow")] == SKIPPED
    assert cluster.call(b"b") == (b"a", b"b")


@pytest.mark.sampled
@pytest.mark.parametrize("name", EVERY)
@pytest.mark.parametrize("hears", [True, False])
def test_calls_batched_with_a_skipped_operation_continue_in_order(name: str, hears: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Unless the client does not hear which operation it was."""
    monkeypatch.setattr("stretto.replication.clients.session_client.SessionClient.initial_calls", 5)
    cluster, results = Cluster(name, together=True), dict[int, Any]()
    cluster.call(b"a")
    for number, operation in enumerate((b"b", b"slow", b"c", b"slow")):
        cluster.client.call(operation, partial(results.__setitem__, number), order=1)
    cluster.stage.call(cluster.client, b"d")
    assert len(next(iter(cluster.client._sent.values())).calls) == 5
    cluster.stage.run(300 * MS, lambda flight: hears or not isinstance(flight.message, ResultReply))
    assert [results[number] == SKIPPED for number in range(4)] == [not hears, True, not hears, True]
    assert cluster.operations() == ((b"a", b"b", b"c", b"d") if hears else (b"a",))


@pytest.mark.sampled
@pytest.mark.parametrize("name", REPLICATED)
@pytest.mark.parametrize("quick", [0, 1, 2])
def test_one_replica_had_ended_the_operation(name: str, quick: int) -> None:
    """The others are interrupted in it. They take it over from the leader; what only a follower has cannot have completed."""
    cluster = Cluster(name)
    cluster.call(b"a")
    cluster.machines[quick].skips = False
    result = cluster.stage.results[cluster.begin(b"slow")]
    cluster.call(b"b")
    if name != "nopaxos":  # there, the leader may get the request from the follower
        assert (result == SKIPPED) == (quick != 0)
    if result == SKIPPED:
        assert cluster.operations() == (b"a", b"b")
    else:
        assert operations_of(cast(bytes, result)) == (b"a", b"slow")
        assert cluster.operations() == (b"a", b"slow", b"b")


def test_a_result_that_a_client_has_stays_though_the_leader_lacks_the_operation() -> None:
    """A superquorum without the leader completes it; then an operator gives it up."""
    cluster = Cluster("speculative", 5)
    stage = cluster.stage
    cluster.call(b"a")
    for machine in cluster.machines:
        machine.skips = False
    handle = stage.call(cluster.client, b"slow")
    request = outstanding(cluster.client)
    stage.lose(Request, to=0)
    stage.settle()
    result = stage.results[handle]
    assert isinstance(result, bytes)
    assert operations_of(result) == (b"a", b"slow")
    assert cluster.replicas[0].state.sessions.records[request[0]].number < request[1]
    cluster.skip(*request)
    (reason,) = cluster.replicas[0].metrics()["skipped"].values()
    assert reason.startswith("it completed")
    assert cluster.operations() == (b"a", b"slow")


@pytest.mark.sampled
@pytest.mark.parametrize("name", all_if_thorough(EVERY, "adaptive", "unreplicated"))
@pytest.mark.parametrize("durable", [False, True])
@pytest.mark.parametrize("checkpoint_operations", [3, 20_000])
def test_a_late_copy_gets_the_same_reply_also_after_restarts(name: str, durable: bool, checkpoint_operations: int) -> None:
    if name == "unreplicated" and not durable:
        return  # its state would be gone
    cluster = Cluster(name, durable=durable, limits=Limits(checkpoint_operations=checkpoint_operations))
    stage = cluster.stage
    cluster.call(b"a")
    handle = stage.call(cluster.client, b"slow")
    copies = [flight for flight in stage.in_flight if isinstance(flight.message, Request)]
    stage.run(300 * MS)
    assert stage.results[handle] == SKIPPED
    others = cluster.new_client()
    for number in range(5):
        cluster.begin(b"b%d" % number, others)
    for machine in cluster.machines:
        machine.skips = False
    for index in range(len(cluster.replicas)):
        stage.crash(index)
        stage.restart(index)
        stage.run(1_000 * MS)
        cluster.machines[-1].skips = False
        stage.in_flight += copies
        stage.run(100 * MS)
    assert cluster.operations() == (b"a", b"b0", b"b1", b"b2", b"b3", b"b4")


@pytest.mark.sampled
@pytest.mark.parametrize("name", REPLICATED)
def test_the_next_leader_skips_it_if_the_first_one_dies(name: str) -> None:
    """All have heard what the operator wants; the first leader dies before it has started a view with that."""
    cluster = Cluster(name, durable=True)
    cluster.call(b"a")
    stage = cluster.stage
    handle = stage.call(cluster.client, b"slow")
    request = outstanding(cluster.client)
    stage.lose(Request)
    for replica, machine in zip(cluster.replicas[1:], cluster.machines[1:], strict=True):
        replica.skip(*request)
        machine.skips = False
    stage.crash(0)
    stage.run(500 * MS, lambda flight: not isinstance(flight.message, Request | Sequenced))
    stage.run(2_000 * MS)
    assert stage.results[handle] == SKIPPED
    stage.restart(0)
    assert cluster.operations() == (b"a",)


@pytest.mark.sampled
@pytest.mark.parametrize("name", REPLICATED)
@pytest.mark.parametrize("seed", all_if_thorough(range(3), 0))
def test_random_schedules(name: str, seed: int) -> None:
    random_schedule(name, seed)


def random_schedule(name: str, seed: int, steps: int = 40) -> tuple[int, int]:
    """Operations end or are interrupted, replica by replica; requests are given up at any time, also long before and after; messages are
    lost, leaders change, replicas start again. Returns how many operations were skipped, and how many not."""
    random = Random(seed)
    limits = Limits(checkpoint_operations=random.choice([5, 20_000]))
    cluster = Cluster(name, random.choice([3, 3, 5]), durable=random.random() < 0.5, limits=limits)
    stage, clients = cluster.stage, [cluster.client, cluster.new_client(), cluster.new_client()]
    calls: dict[int, bytes] = {}
    given_up: list[tuple[int, int]] = []
    loss = random.choice([0, 0.02, 0.2])
    for step in range(steps):
        for machine in cluster.machines:
            if random.random() < 0.3:
                machine.skips = random.random() < 0.6
        client = random.choice(clients)
        what = random.random()
        if what < 0.6 and not client._sent:
            operation = random.choice([b"slow%d", b"fast%d"]) % step
            calls[stage.call(client, operation)] = operation
        elif what < 0.7:
            chosen = random.choice(cluster.replicas)
            chosen.view_change.start(chosen.view + 1, "leader suspected")
        elif what < 0.75:
            index = random.randrange(stage.config.n)
            stage.crash(index)
            stage.run(random.randrange(100) * MS)
            stage.restart(index)
            stage.run(500 * MS)
        given_up += [outstanding(client) for client in clients if client._sent]
        if given_up and random.random() < 0.4:
            random.choice(cluster.replicas).skip(*random.choice(given_up[-5:]))
        stage.run(random.choice([0, 1, 5, 50]) * MS, lambda flight: random.random() >= loss)
    for machine in cluster.machines:
        machine.skips = False
    stage.run(8_000 * MS)
    final = cluster.operations()
    assert len(set(final)) == len(final)
    skipped = [operation for handle, operation in calls.items() if stage.results[handle] == SKIPPED]
    assert not set(skipped) & set(final)
    for handle, operation in calls.items():
        result = stage.results[handle]
        if operation not in skipped and not isinstance(result, StrettoError):
            assert operations_of(result) == final[: final.index(operation) + 1]
    return len(skipped), len(final)


def test_other_settings_that_begin_with_the_same_view_are_not_lost() -> None:
    """An operator changes them while an operation is to be skipped."""
    cluster = Cluster("multipaxos")
    cluster.call(b"a")
    leader = cluster.replicas[0]
    leader.shared.skipped = 7, 1
    leader.view_change.configure(Configuration(1, 7))
    cluster.stage.run(500 * MS)
    assert {replica.state.configuration.max_sessions for replica in cluster.replicas} == {7}
    assert list(leader.metrics()["skipped"]) == ["7:1"]


def test_when_an_operation_was_interrupted_none_is_executed_in_the_same_burst() -> None:
    """The next one may not end either, and the others hear nothing of a replica before the burst is over."""
    cluster = Cluster("adaptive")
    cluster.call(b"a")
    other = cluster.new_client()
    cluster.begin(b"b", other)
    stage, follower = cluster.stage, cluster.replicas[1]
    last = follower.state.log.last
    for client, operation in ((cluster.client, b"slow"), (other, b"c")):
        stage.call(client, operation)
    for flight in stage.waiting(Request, to=1):
        follower.on_message(flight.source, flight.message)
    assert (follower.state.log.last, len(follower.pending)) == (last, 1)
    stage._end_burst(1)
    assert (follower.state.log.last, len(follower.pending)) == (last + 1, 0)


def test_a_client_is_told_of_an_endless_operation_only_for_the_request_that_is_given_up():
    cluster = Cluster("adaptive")
    replica, request = cluster.replicas[1], Request(1 << 20, 7, 2, 0, 0, (b"a", b"slow"))
    for given_up, reported in [((7, 1), []), ((7, 2), [(7, 2, 1)])]:
        replica.skipping.interrupted = given_up
        replica.on_interrupted(request, 1)
        assert [flight.message for flight in cluster.stage.waiting(ResultReply)] == [ResultReply(b"", None, each) for each in reported]


def test_only_a_running_operation_is_interrupted() -> None:
    """A host may ask too late; and not every service can be interrupted."""
    replica, frame = Cluster("adaptive").replicas[0], sys._getframe()
    replica.interrupt(frame, 1, 1)
    assert replica.skipping.interrupted == (0, 0)
    assert not replica.interrupt_query(frame)
    replica.queries.answering = (b"?",)
    with pytest.raises(Interrupted):
        replica.interrupt_query(frame)
    replica.state.machine = NullMachine()
    assert not replica.interrupt_query(frame)


def test_a_leader_that_has_left_its_view_starts_no_other_to_skip_an_operation() -> None:
    """The view that it tries to start does that."""
    leader = Cluster("adaptive").replicas[0]
    leader.view_change.start(3, "scenario")
    leader.skip(7, 1)
    assert (leader.group.is_leader, leader.view, leader.shared.skipped) == (True, 3, (7, 1))


def test_a_service_that_cannot_be_interrupted_ends_its_operation() -> None:
    class Plain(NullMachine):
        """An operator gives up each operation while it is executed."""

        def execute(self, operation: bytes, time_ns: int, entropy: int) -> tuple[bytes, Undo]:
            replica.interrupt(sys._getframe(), 1, 1)
            return super().execute(operation, time_ns, entropy)

    stage = Stage(protocol("unreplicated"), 1, Plain)
    replica = cast(Replica, stage.replicas[0])
    replica.state.machine = cast(Any, replica.state.machine)._machine
    handle = stage.call(stage.client(), b"x")
    stage.settle()
    assert stage.results[handle] == b""


def test_outcomes_of_recent_skips_are_kept() -> None:
    replica = Cluster("adaptive").replicas[0]
    for number in range(1, 30):
        replica.skipping._conclude(7, number)
    assert list(replica.metrics()["skipped"]) == [f"7:{number}" for number in range(14, 30)]


def last_request(cluster: Cluster) -> tuple[int, int]:
    """The session and number of the only client's last request that was executed."""
    ((session, record),) = cluster.replicas[0].state.sessions.records.items()
    return session, record.number


def test_the_reported_outcome_of_a_skip_is_final() -> None:
    """Only one that has not ended takes a view."""
    cluster = Cluster("multipaxos")
    leader, given_up = cluster.replicas[0], []
    for operation, is_given_up_late in ((b"a", False), (b"slow", False), (b"b", True)):
        cluster.begin(operation)
        given_up.append(last_request(cluster))
        if is_given_up_late:
            cluster.call(b"c")
        view = leader.view
        cluster.skip(*given_up[-1])
        assert leader.view == view
    cluster.skip(7, 1)
    reported = leader.metrics()["skipped"]
    assert list(reported) == [f"{session}:{number}" for session, number in (*given_up, (7, 1))]
    ended, skipped, superseded, unknown = reported.values()
    assert ended.startswith("it completed at position")
    assert skipped is None
    assert superseded.startswith("its client has sent its next")
    assert unknown.startswith("its session no longer exists")

    view = leader.view
    for request in (*given_up, (7, 1)):
        cluster.skip(*request)
    assert leader.view == view
    leader.shared.skipped = given_up[1]  # as a leader that has not heard yet that it is over
    leader.view_change.start_next("scenario")
    cluster.stage.run(300 * MS)
    assert {str(replica.metrics()["skipped"]) for replica in cluster.replicas} == {str(reported)}


def test_a_request_is_skipped_by_one_view_and_not_by_those_after_it() -> None:
    cluster = Cluster("multipaxos")
    cluster.skip(7, 1)
    for replica in cluster.replicas[1:]:
        replica.view_change.start(replica.view + 1, "leader suspected")
        cluster.stage.run(300 * MS)
    entries = cluster.replicas[0].state.log.entries(1)
    assert [entry.session for entry in entries].count(CONFIGURATION) == 1


def test_a_follower_leaves_it_to_the_leader_to_skip_a_request() -> None:
    cluster = Cluster("multipaxos")
    cluster.replicas[1].skip(7, 1)
    cluster.stage.run(300 * MS)
    assert {replica.view for replica in cluster.replicas} == {0}


def test_a_request_executed_only_locally_has_not_completed() -> None:
    """Its outcome is known when it is committed."""
    cluster = Cluster("speculative")
    cluster.call(b"a")
    cluster.machines[0].skips = False
    cluster.stage.call(cluster.client, b"slow")
    cluster.stage.deliver(Request, to=0)
    leader = cluster.replicas[0]
    assert leader.state.log.last > leader.state.committed
    leader.skip(*last_request(cluster))
    assert (leader.view, leader.metrics()["skipped"]) == (3, {})


def test_requests_in_the_burst_of_an_interrupted_operation_are_accepted_afterwards() -> None:
    """Also by a follower, which begins no view."""
    cluster = Cluster("speculative")
    stage, r2 = cluster.stage, cluster.replicas[2]
    others = cluster.new_client()
    cluster.begin(b"a")
    cluster.begin(b"b", others)
    last = r2.state.log.last
    for client, operation in ((cluster.client, b"slow"), (others, b"c")):
        stage.call(client, operation)
    for flight in stage.waiting(Request, to=2):
        r2.on_message(flight.source, flight.message)  # in one burst
    assert r2.state.log.last == last
    stage.ports[2].end_burst(r2)
    assert [entry.operations for entry in r2.state.log.entries(last + 1)] == [(b"c",)]
    assert r2.view == 0
