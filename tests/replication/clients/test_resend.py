"""A client's retransmissions when a leader announces its view, an operator skips a request, a session is refused, or a query fails."""

import pytest

from stretto.core.errors import SessionExpired
from stretto.core.state_machine import SKIPPED
from stretto.protocols.adaptive.messages import SPECULATIVE, AdaptiveReply
from stretto.protocols.nopaxos.messages import NoPaxosReply
from stretto.protocols.speculative.messages import SpeculativeReply
from stretto.replication.messages import ANNOUNCEMENT, Reply, ResultReply, TimeReply
from support.callers import MS, with_session


def answer(name, view, session, number=0, summary=b""):
    """A reply that does not complete a request by itself."""
    if name == "adaptive":
        return AdaptiveReply(view, 1, summary, session, number, (b"",), SPECULATIVE, False)
    if name == "speculative":
        return SpeculativeReply(view, 1, summary, session, number, (b"",), False)
    return NoPaxosReply(view, 0, 1, summary, session, number, 0, (b"",), False)


@pytest.mark.parametrize("name", ["adaptive", "speculative", "nopaxos"])
@pytest.mark.parametrize(
    ("view", "sources", "is_sent"),
    [(1, [], True), (0, [1], True), (1, [2], True), (1, [0, 2], True), (1, [1], False), (1, [2, 1], False), (4, [1], False)],
)
def test_an_announcement_retransmits_requests_that_its_leader_has_not_answered(name, view, sources, is_sent):
    """Replica 1 announces view 1. Before that, the `sources` have answered in `view`, each with another log."""
    caller = with_session(name)
    request = caller.call()
    for source in sources:
        caller.hear(source, answer(name, view, request.session, request.number, bytes([source])))
    caller.take_sent()
    caller.hear(1, answer(name, 1, ANNOUNCEMENT))
    assert caller.take_sent() == ([request] if is_sent else [])


@pytest.mark.parametrize(
    ("announcements", "destinations"),
    [([(1, False)], [0, 1, 2]), ([(1, True)], [1]), ([(1, True), (0, False)], [1]), ([(1, True), (2, False)], [0, 1, 2])],
)
def test_the_latest_view_says_whether_requests_go_to_the_leader_alone(announcements, destinations):
    caller = with_session("adaptive")
    for view, leader_only in [(0, True), *announcements]:
        caller.hear(view, AdaptiveReply(view, 0, b"", ANNOUNCEMENT, 0, None, SPECULATIVE, leader_only))
    caller.take_sent()
    caller.call()
    assert [destination for destination, _ in caller.port.sent] == destinations


@pytest.mark.parametrize(
    ("keeps_slow_path", "size", "destinations"),
    [(True, 1, [1, 2, 0]), (False, 1, [0, 1, 2]), (True, 9_000, [1]), (False, 9_000, [0, 1, 2])],
)
def test_after_a_pause_a_client_multicasts_unless_a_follower_is_slow(keeps_slow_path, size, destinations):
    """Copies begin with the leader, and a large request has none. Being unordered, they could bring back a slow path that has ended."""
    caller = with_session("adaptive")
    caller.hear(1, AdaptiveReply(1, 1, b"", 1, 1, (b"",), SPECULATIVE, leader_only=True, keeps_slow_path=keeps_slow_path))
    caller.port.advance(100_000_000)
    caller.take_sent()
    request = caller.call(bytes(size))
    assert [destination for destination, message in caller.port.sent if message == request] == destinations


def test_a_previous_leader_cannot_ask_for_all_requests_after_another_has_announced_itself():
    caller = with_session("adaptive")
    caller.hear(1, answer("adaptive", 1, ANNOUNCEMENT))
    caller.hear(0, AdaptiveReply(0, 1, b"", 1, 1, (b"",), SPECULATIVE, leader_only=True))
    caller.take_sent()
    caller.call()
    assert [destination for destination, _ in caller.port.sent] == [0, 1, 2]


def test_a_request_goes_to_the_leader_that_announces_itself():
    caller = with_session("multipaxos")
    request = caller.call()
    caller.take_sent()
    caller.hear(1, Reply(1, ANNOUNCEMENT, 0, None))
    assert caller.port.sent == [(1, request)]


def skipped(*interruptions):
    """The calls a, b and c travel in a request that is skipped. Returns the ends of calls, and the operations that are sent again."""
    caller, ends = with_session("multipaxos"), []
    for operation in (b"a", b"b", b"c"):
        caller.client.call(operation, lambda end, operation=operation: ends.append((operation, end)))
    caller.port.end_burst(caller.client)
    request = caller.last
    for later, operation in interruptions:
        caller.hear(0, ResultReply(b"", None, (request.session, request.number + later, operation)))
    caller.take_sent()
    caller.answer(request, (SKIPPED,))
    return ends, [operation for sent in caller.take_sent() for operation in sent.operations]


def test_only_the_call_that_was_interrupted_first_fails_and_the_others_go_again():
    assert skipped((0, 0)) == ([(b"a", SKIPPED)], [b"b", b"c"])
    assert skipped((0, 2), (0, 1)) == ([(b"c", SKIPPED)], [b"a", b"b"])


@pytest.mark.parametrize("interruption", [(0, -1), (0, 3), (1, 0)])
def test_all_calls_fail_if_the_interruption_names_none_of_them(interruption):
    assert skipped(interruption) == ([(b"a", SKIPPED), (b"b", SKIPPED), (b"c", SKIPPED)], [])


CLUSTER_ID, OTHER_CLUSTER = bytes(16), b"\xff" * 16


@pytest.mark.parametrize(
    ("told", "oldest_use", "goes_again"),
    [
        ([(CLUSTER_ID, 7)], 7, True),
        ([(CLUSTER_ID, 7)], 8, False),
        ([(CLUSTER_ID, 7)], 0, False),
        ([(CLUSTER_ID, 7), (CLUSTER_ID, 3)], 7, True),
        ([(OTHER_CLUSTER, 9)], 7, False),
        ([(OTHER_CLUSTER, 9), (CLUSTER_ID, 7)], 7, True),
    ],
)
def test_a_refused_request_goes_again_only_if_it_cannot_have_been_executed(told, oldest_use, goes_again):
    """`told`: how far replicas have said that the log is committed, before the request was first sent."""
    caller = with_session("multipaxos")
    for cluster_id, committed in told:
        caller.hear(0, TimeReply(0, 1, life=cluster_id, committed=committed))
    request = caller.call()
    caller.hear(0, Reply(0, request.session, request.number, None, oldest_use))
    assert [type(end) for end in caller.ended] == ([] if goes_again else [SessionExpired])
    assert caller.client.metrics()["outstanding"] == goes_again


def test_a_request_with_results_never_goes_again():
    caller = with_session("multipaxos")
    caller.hear(0, TimeReply(0, 1, life=CLUSTER_ID, committed=7))
    request = caller.call()
    caller.hear(0, Reply(0, request.session, request.number, (b"done",), 7))
    assert caller.ended == [b"done"]


def test_a_read_that_goes_again_as_an_operation_keeps_its_deadline():
    caller = with_session("adaptive")
    caller.begin(b"x", timeout_ns=10 * MS)
    caller.wait(10)
    caller.begin(b"y", timeout_ns=100 * MS, reads=True)
    caller.wait(50)
    caller.client.on_timer("late queries")
    caller.port.end_burst(caller.client)
    caller.wait(45)
    assert len(caller.ended) == 1
    caller.wait(5)
    assert len(caller.ended) == 2
