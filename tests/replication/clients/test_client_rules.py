"""Single rules of a client: when a read is a query, and what it learns from results."""

import pytest

from stretto import catalog
from stretto.core.config import ClusterConfig, Member
from stretto.core.results import REFERENCE_BYTES, reference_to
from stretto.protocols.adaptive.messages import SPECULATIVE, AdaptiveReply
from stretto.replication.messages import Query, Request, TimeQuality, TimeReply
from support.callers import CLIENT, MS, OPENED, Caller
from support.clocks import ClockPort, T


class WarmCaller(Caller):
    """A client of three replicas that has made one call. It has an idle session, and all replicas have told it the time."""

    def __init__(self, name="adaptive"):
        self.name, self.ended = name, []
        self.port = ClockPort(CLIENT, replicas=3)
        config = ClusterConfig(tuple(Member("127.0.0.1", 1 + index) for index in range(3)), protocol=name)
        self.client = catalog.protocol(name).client(self.port, config)
        self.client.call(b"first", self.ended.append)
        self.port.end_burst(self.client)
        self.tell_time(0, 1, 2)
        self.answer(self.last, OPENED)
        self.answer(self.last)
        assert self.ended.pop() == b"done"
        self.wait(10)

    @property
    def last(self):
        messages = (getattr(message, "request", message) for _, message in reversed(self.port.sent))
        return next(message for message in messages if isinstance(message, Request))

    def tell_time(self, *replicas):
        now_ns = self.port.now_ns
        for replica in replicas:
            self.hear(replica, TimeReply(now_ns, T + now_ns, T + now_ns, TimeQuality.FRESH))


def with_a_session():
    caller = Caller("multipaxos")
    caller.answer(caller.call(), OPENED)
    return caller


def test_a_read_is_a_query_while_only_the_leader_takes_requests():
    caller = WarmCaller()
    caller.hear(0, AdaptiveReply(0, 1, b"", 1, 1, (b"",), SPECULATIVE, leader_only=True))
    assert [type(message) for message in caller.begin(b"x", reads=True)] == [Query]


def test_a_result_with_the_length_of_a_reference_is_a_result():
    caller = with_a_session()
    caller.answer(caller.last, (bytes(REFERENCE_BYTES),))
    assert caller.ended == [bytes(REFERENCE_BYTES)]


@pytest.mark.parametrize(("result_bytes", "together"), [(1, 3), (1_000, 1)])
def test_calls_travel_together_only_if_results_like_the_last_would_fit_a_datagram(result_bytes, together):
    caller = with_a_session()
    caller.answer(caller.last, (bytes(result_bytes),))
    caller.port.take_sent()
    for _ in range(3):
        caller.client.call(b"x", caller.ended.append)
    caller.port.end_burst(caller.client)
    assert len(caller.port.sent[0][1].operations) == together


@pytest.mark.parametrize("reads", [False, True])
def test_a_client_is_not_idle_while_a_call_waits(reads):
    client = WarmCaller().client
    assert client.is_idle
    client.call(b"x", print, reads=reads)
    assert not client.is_idle


def test_a_client_is_not_idle_while_a_request_is_outstanding_or_its_result_is_fetched():
    caller = WarmCaller()
    request = caller.call()
    assert not caller.client.is_idle
    caller.answer(request, (reference_to(bytes(100_000), changed=True),))
    assert not caller.client.is_idle


def test_a_client_awaits_the_time_until_a_majority_has_replied():
    caller = WarmCaller()
    assert not caller.client.awaits_time()
    caller.port.advance(1_000 * MS)
    caller.call()
    caller.wait(5)
    caller.tell_time(0)
    assert caller.client.awaits_time()
    caller.tell_time(1)
    assert not caller.client.awaits_time()


@pytest.mark.parametrize(("replies", "cause"), [(0, "no replica answered"), (1, "no quorum of replicas answered in time")])
def test_a_call_that_gets_no_session_says_whether_a_replica_answered(replies, cause):
    caller = WarmCaller()
    caller.call()  # takes the only session
    [opening] = caller.begin(b"x", timeout_ns=10 * MS)
    for replica in range(replies):
        caller.hear(replica, AdaptiveReply(0, 1, b"", opening.session, opening.number, OPENED, SPECULATIVE, leader_only=False))
    caller.wait(10)
    assert [str(error) for error in caller.ended] == [f"{cause}; the operation was not sent"]


def test_a_lone_call_leaves_before_the_end_of_its_burst_and_holds_up_no_later_one():
    caller = WarmCaller()
    caller.client.call_now(b"lone", caller.ended.append, None, 0, False)
    assert caller.last.operations == (b"lone",)
    caller.answer(caller.last)
    caller.client.call_now(b"read", caller.ended.append, None, 0, True)
    assert caller.call(b"later").operations == (b"later",)
