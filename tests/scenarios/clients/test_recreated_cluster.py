"""A client keeps running while its cluster is re-created, empty: each of its calls ends, and with its own outcome."""

from random import Random
from typing import Any, cast

import msgspec
import pytest
from acting import MS

from stretto import catalog
from stretto.apps.kv import KeyValueStore
from stretto.core.config import ClusterConfig, Member
from stretto.core.errors import ClusterReset
from stretto.core.state_machine import NullMachine
from stretto.protocols.adaptive.client import AdaptiveClient
from stretto.protocols.adaptive.messages import COMMITTED, MATCHED, AdaptiveReply
from stretto.protocols.nopaxos.messages import Sequenced
from stretto.protocols.speculative import SPECULATIVE
from stretto.replication.messages import GetResult, Query, Request, WrongCluster
from stretto.services.service import ServiceMachine
from stretto.testing import RecordingPort
from stretto.testing.stage import InFlight, Stage
from support.recreated_clusters import CODEC, PROTOCOLS, add, recreate_cluster


def session_of(flight: InFlight) -> int:
    return cast(Request, flight.message).session


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
def test_a_call_to_a_previous_cluster_fails_with_a_reset_and_the_next_works(name: str) -> None:
    stage = Stage(catalog.protocol(name), 3, NullMachine)
    client = stage.client()
    stage.call(client, b"before")
    stage.run(50 * MS)
    lost = stage.call(client, b"lost")
    recreate_cluster(stage)
    stage.run(1_000 * MS)
    assert isinstance(stage.results[lost], ClusterReset)
    assert "the operation may have happened before" in str(stage.results[lost])
    after = stage.call(client, b"after")
    stage.run(1_000 * MS)
    assert stage.results[after] == b""
    assert all(b"lost" not in executed(replica) for replica in stage.replicas)


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
@pytest.mark.parametrize("has_written", [True, False])
def test_a_client_that_reads_again_in_another_cluster_is_told(name, has_written):
    stage = Stage(catalog.protocol(name), 3, lambda: ServiceMachine(KeyValueStore))
    client = stage.client()
    add(stage, client if has_written else stage.client(), 1)
    stage.run(50 * MS)
    stage.call(client, CODEC.encode("get", (b"n",)), reads=True)
    stage.run(50 * MS)
    recreate_cluster(stage)
    outcomes = []
    for _ in range(2):
        read = stage.call(client, CODEC.encode("get", (b"n",)), reads=True)
        stage.run(1_000 * MS)
        outcomes.append(stage.results[read])
    assert isinstance(outcomes[0], ClusterReset)
    assert CODEC.decode("get", outcomes[1]) is None


def test_the_client_detects_a_new_cluster_at_the_first_evidence():
    stage = Stage(SPECULATIVE, 3, NullMachine)
    client = stage.client()
    assert client.cluster_tag == 0
    stage.call(client, b"before")
    stage.run(50 * MS)
    first = client.cluster_tag
    recreate_cluster(stage)
    stage.call(client, b"lost")
    stage.run(1_000 * MS)
    assert client.cluster_tag == 0 != first
    stage.call(client, b"after")
    stage.run(1_000 * MS)
    assert client.cluster_tag not in (0, first)


def test_a_late_sign_of_an_earlier_cluster_leaves_the_present_one_known():
    stage = Stage(SPECULATIVE, 3, NullMachine)
    client = stage.client()
    stage.call(client, b"before")
    stage.run(50 * MS)
    first = client.cluster_tag
    recreate_cluster(stage)
    lost = stage.call(client, b"lost")
    stage.call(client, b"opens a session")
    stage.settle(lambda flight: not isinstance(flight.message, WrongCluster))
    second = client.cluster_tag
    assert lost not in stage.results
    stage.run(1_000 * MS)
    assert isinstance(stage.results[lost], ClusterReset)
    assert client.cluster_tag == second not in (0, first)


@pytest.mark.parametrize("first_sign", ["a new session", "a refusal"])
def test_a_call_that_waits_for_a_session_does_not_reach_a_new_cluster(first_sign):
    """It may end a lease of the previous cluster, whose number belongs to another client now."""
    stage = Stage(SPECULATIVE, 3, NullMachine)
    client = stage.client()
    stage.call(client, b"before")
    stage.run(50 * MS)
    recreate_cluster(stage)
    stage.call(client, b"takes the only session")
    waiting = stage.call(client, b"ends a lease")
    if first_sign == "a refusal":
        stage.settle(lambda flight: not isinstance(flight.message, Request) or session_of(flight) != 0)
    else:
        stage.settle(lambda flight: not isinstance(flight.message, WrongCluster))
    stage.run(1_000 * MS)
    assert isinstance(stage.results[waiting], ClusterReset)
    assert all(executed(replica) == [] for replica in stage.replicas)


@pytest.mark.parametrize("is_large", [False, True], ids=["a query", "a large result"])
def test_a_read_that_is_under_way_is_not_answered_by_a_new_cluster(is_large):
    stage = Stage(SPECULATIVE, 3, lambda: ServiceMachine(KeyValueStore))
    client = stage.client()
    stage.call(client, CODEC.encode("put", (b"k", bytes(20_000))))
    stage.run(50 * MS)
    if is_large:
        read = stage.call(client, CODEC.encode("get", (b"k",)))
        stage.settle(lambda flight: not isinstance(flight.message, GetResult))
        recreate_cluster(stage, lambda flight: not isinstance(flight.message, GetResult))
    else:
        recreate_cluster(stage)
        read = stage.call(client, CODEC.encode("get", (b"k",)), reads=True)
    finds_new_cluster = add(stage, client, 1)
    stage.settle(lambda flight: not isinstance(flight.message, (Query, GetResult)))
    assert isinstance(stage.results[finds_new_cluster], ClusterReset)
    stage.run(1_000 * MS)
    assert isinstance(stage.results[read], ClusterReset)


def executed(replica: Any) -> list[bytes]:
    state, log = replica.state, replica.state.log
    places = [place for place in range(log.start + 1, log.last + 1) if state.results_at(place) is not None]
    return [operation for place in places for operation in log.entry_at(place).operations]


@pytest.mark.parametrize("name", PROTOCOLS)
def test_one_replica_is_not_believed(name: str) -> None:
    stage = Stage(catalog.protocol(name), 3, NullMachine)
    client = stage.client()
    stage.call(client, b"before")
    stage.run(50 * MS)
    call = stage.call(client, b"x")
    kinds = (Request, Sequenced)
    (request, *_) = [flight.message for flight in stage.in_flight if isinstance(flight.message, kinds)]
    request = request.request if isinstance(request, Sequenced) else request
    for _ in range(2):
        client.on_message(1, WrongCluster(request.session, request.number))
    assert call not in stage.results
    stage.run(200 * MS)
    assert stage.results[call] == b""


def test_idle_sessions_are_dropped_on_a_reset() -> None:
    """Otherwise each of them would cost one more call."""
    stage = Stage(SPECULATIVE, 3, NullMachine)
    client = stage.client()
    for _ in range(5):
        stage.call(client, b"at the same time")
    stage.run(50 * MS)
    assert client.metrics()["sessions"] == 5
    recreate_cluster(stage)
    first = stage.call(client, b"a")
    stage.run(1_000 * MS)
    assert isinstance(stage.results[first], ClusterReset)
    others = [stage.call(client, b"b") for _ in range(5)]
    stage.run(1_000 * MS)
    assert all(stage.results[other] == b"" for other in others)


def test_every_call_ends() -> None:
    """Three calls are under way on three sessions; the requests of two of them are lost with the cluster."""
    stage = Stage(SPECULATIVE, 3, lambda: ServiceMachine(KeyValueStore))
    client = stage.client()
    for _ in range(3):
        stage.call(client, CODEC.encode("get", (b"k",)))
    stage.run(50 * MS)
    handles = [add(stage, client, step) for step in (1, 10, 100)]
    requests = stage.waiting(Request)
    recreate_cluster(stage)
    stage.in_flight = [flight for flight in requests if session_of(flight) == session_of(requests[0])]
    stage.settle()
    assert any(isinstance(stage.results.get(handle), ClusterReset) for handle in handles)
    handles.append(add(stage, client, 7))  # opens a session, at a position that another one had
    stage.settle()
    stage.run(30_000 * MS)
    assert all(handle in stage.results for handle in handles)


def test_a_call_never_gets_the_reply_of_another_call() -> None:
    """A late request of the earlier cluster arrives just before the first one of the session that is opened at the same position."""
    stage = Stage(SPECULATIVE, 3, lambda: ServiceMachine(KeyValueStore))
    client = stage.client()
    for _ in range(2):
        stage.call(client, CODEC.encode("get", (b"k",)))
    stage.deliver(Request)  # both sessions are opened
    for index in range(3):
        stage.deliver(source=index)  # and have their first request under way
    old = stage.waiting(Request)
    recreate_cluster(stage)
    new = add(stage, client, 7)
    stage.settle(lambda flight: not isinstance(flight.message, Request) or session_of(flight) == 0)
    stage.in_flight = [*old, *stage.in_flight]
    stage.settle()
    stage.run(3_000 * MS)
    assert CODEC.decode("increment", cast(bytes, stage.results[new])) == 7


def test_a_session_whose_name_is_given_again_loses_no_call() -> None:
    """Names are too long to meet by chance. But if one did, the call of the older session must end, and not be forgotten."""
    port = RecordingPort(1 << 20, replicas=3, seed=1)
    config = ClusterConfig(tuple(Member("127.0.0.1", 1 + index) for index in range(3)))
    client = AdaptiveClient(port, config)
    ended: dict[str, object] = {}

    def answer(result: bytes) -> None:
        request = cast(Request, port.sent[-1][1])
        client.on_message(0, AdaptiveReply(0, 1, b"", request.session, request.number, (result,), COMMITTED, False))
        port.end_burst(client)

    name = msgspec.msgpack.encode((1 << 62) + Random(1).getrandbits(62))
    client.call(b"first", lambda outcome: ended.update(first=outcome))
    port.end_burst(client)
    answer(name)
    answer(b"done")
    client.call(b"A", lambda outcome: ended.update(A=outcome))
    port.end_burst(client)
    client.call(b"B", lambda outcome: ended.update(B=outcome))
    port.end_burst(client)
    answer(name)
    answer(b"done B")
    assert ended["first"] == b"done"
    assert isinstance(ended["A"], ClusterReset)
    assert ended["B"] == b"done B"
    client.check_invariants()


def test_views_of_an_earlier_cluster_are_forgotten() -> None:
    """A session is being opened when the cluster is re-created. Its first replies are of view 7; those of the new cluster are of view 0."""
    port = RecordingPort(1 << 20, replicas=3, seed=1)
    client = AdaptiveClient(port, ClusterConfig(tuple(Member("127.0.0.1", 1 + index) for index in range(3))))
    ended: dict[str, object] = {}

    def last_request() -> Request:
        return next(message for _, message in reversed(port.sent) if isinstance(message, Request))

    def answer(request: Request, result: bytes, view: int, source: int, level: int) -> None:
        client.on_message(source, AdaptiveReply(view, 1, b"", request.session, request.number, (result,), level, False))
        port.end_burst(client)

    name = msgspec.msgpack.encode((1 << 62) + 5)
    client.call(b"first", lambda outcome: ended.update(first=outcome))
    port.end_burst(client)
    answer(last_request(), name, 7, 0, COMMITTED)
    first = last_request()
    client.call(b"second", lambda outcome: ended.update(second=outcome))
    port.end_burst(client)
    opening = last_request()
    answer(opening, name, 7, 1, MATCHED)
    for replica in (0, 1):
        client.on_message(replica, cast(Any, WrongCluster(first.session, first.number)))
    assert isinstance(ended["first"], ClusterReset)
    client.call(b"third", lambda outcome: ended.update(third=outcome))
    for replica in (0, 1):
        answer(opening, msgspec.msgpack.encode((1 << 62) + 6), 0, replica, MATCHED)
    assert last_request() != opening, "it is decided; since its answers might be of either life, another session is opened"
    answer(last_request(), msgspec.msgpack.encode((1 << 62) + 7), 0, 0, COMMITTED)
    answer(last_request(), b"done", 0, 0, COMMITTED)
    assert ended["third"] == b"done"
