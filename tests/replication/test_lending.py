"""When a client lends a session to another thread, and what it makes of the session or request that comes back."""

import msgspec
import pytest
from test_client import CLIENT, MS, OPENED, Caller
from test_clock import ClockPort, T

from stretto import catalog
from stretto.core.config import ClusterConfig, Member
from stretto.core.results import reference_to
from stretto.protocols.adaptive.messages import SPECULATIVE, AdaptiveReply
from stretto.protocols.speculative.messages import SpeculativeReply
from stretto.replication.messages import GetTime, Reply, Request, TimeQuality, TimeReply

SECOND = 1_000 * MS


class SilentPort(ClockPort):
    """A port that has not seen any datagram leave."""

    departures = 0


class Lender(Caller):
    """A client of three replicas that has made one call. It has an idle session, and all replicas have told it the time."""

    def __init__(self, name="adaptive", order="auto"):
        self.name, self.ended = name, []
        self.port = SilentPort(CLIENT, replicas=3)
        config = ClusterConfig(tuple(Member("127.0.0.1", 1 + index) for index in range(3)), protocol=name, order=order)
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

    def hand_over(self, timeout_ms):
        """Borrow the session, and hand over a request that was sent in it. Returns the request."""
        loan = self.client.lend()
        request = Request(CLIENT, loan.session, loan.number + 1, T, 0, (b"x",))
        self.client.take_back(0, 0, 0, 0)
        self.client.resume(request, self.ended.append, self.port.now_ns + timeout_ms * MS)
        return request


def kinds(messages):
    return {type(message) for message in messages}


@pytest.mark.parametrize("order", ["auto", "arrival"])
@pytest.mark.parametrize(("name", "completes"), [("adaptive", {(3, True)}), ("speculative", {(3, False), (3, True)})])
def test_a_loan_names_the_session_the_time_and_the_answers_that_complete_a_call(name, completes, order):
    loan = Lender(name, order).client.lend()
    assert ((msgspec.msgpack.encode(loan.session),), loan.number, loan.client) == (OPENED, 1, CLIENT)
    assert (loan.offset_ns, loan.until_ns, loan.n, loan.completes) == (T, 2 * SECOND, 3, completes)


def test_a_session_is_lent_to_one_borrower_at_a_time():
    client = Lender().client
    assert client.lend() is not None
    assert client.lend() is None


def test_a_client_is_not_idle_and_lends_nothing_while_a_call_waits_or_reads():
    for reads in (False, True):
        client = Lender().client
        assert client.is_idle
        client.call(b"x", print, reads=reads)
        assert not client.is_idle
        assert client.lend() is None


def test_a_client_is_not_idle_while_a_request_is_outstanding_or_its_result_is_fetched():
    lender = Lender()
    request = lender.call()
    assert not lender.client.is_idle
    lender.answer(request, (reference_to(bytes(100_000), changed=True),))
    assert not lender.client.is_idle


def test_nothing_is_lent_while_an_observer_must_see_each_request():
    client = Lender().client
    client.on_sent = print
    assert client.lend() is None


def test_nothing_is_lent_while_requests_need_deadlines():
    assert Lender(order="deadline").client.lend() is None


def test_nothing_is_lent_when_the_time_is_too_old_for_a_stamp():
    lender = Lender()
    lender.port.advance(2 * SECOND)
    assert lender.client.lend() is None


def test_nothing_is_lent_while_the_leader_alone_takes_requests():
    lender = Lender()
    lender.hear(0, AdaptiveReply(0, 1, b"", 1, 1, (b"",), SPECULATIVE, leader_only=True))
    assert lender.client.lend() is None


def test_after_a_doubt_nothing_is_lent_until_enough_replicas_have_answered_a_new_question():
    lender = Lender()
    lender.client.doubt()
    request = lender.call()
    assert GetTime in kinds(lender.wait(5))
    lender.answer(request)
    lender.tell_time(0, 1)
    assert lender.client.is_idle
    assert lender.client.lend() is None
    lender.tell_time(2)
    assert lender.client.lend() is not None


def test_a_replica_may_miss_one_question_for_the_time_but_not_two():
    lender = Lender()
    is_lent = []
    loan = lender.client.lend()
    for _ in range(2):
        lender.port.advance(SECOND)
        lender.client.take_back(loan.session, loan.number, 0, 0)
        lender.tell_time(0, 1)
        is_lent.append(lender.client.lend() is not None)
    assert is_lent == [True, False]


def test_a_session_that_comes_back_goes_on_after_the_last_request_of_the_borrower():
    lender = Lender()
    loan = lender.client.lend()
    lender.client.call(b"x", lender.ended.append)
    lender.client.take_back(loan.session, 9, 8, 3)
    lender.port.end_burst(lender.client)
    assert (lender.last.session, lender.last.number) == (loan.session, 10)
    metrics = lender.client.metrics()
    assert (metrics["completed"], metrics["queries"]) == (1 + 8 + 3, 3)


def test_a_call_that_waits_for_a_session_takes_the_one_that_comes_back():
    lender = Lender()
    loan = lender.client.lend()
    assert lender.call().operations == (), "another session is being opened"
    lender.client.take_back(loan.session, loan.number, 0, 0)
    lender.port.end_burst(lender.client)
    assert (lender.last.session, lender.last.operations) == (loan.session, (b"x",))


def test_a_call_that_gets_no_session_says_that_no_replica_answered_though_they_have_told_the_time_before():
    lender = Lender()
    lender.client.lend()
    lender.begin(b"x", timeout_ns=10 * MS)
    lender.wait(10)
    assert [str(error) for error in lender.ended] == ["no replica answered; the operation was not sent"]


def test_a_call_that_gets_no_session_says_that_too_few_replicas_answered_if_one_did():
    lender = Lender()
    lender.client.lend()
    [opening] = lender.begin(b"x", timeout_ns=10 * MS)
    lender.hear(0, AdaptiveReply(0, 1, b"", opening.session, opening.number, OPENED, SPECULATIVE, leader_only=False))
    lender.wait(10)
    assert [str(error) for error in lender.ended] == ["no quorum of replicas answered in time; the operation was not sent"]


def test_a_session_that_does_not_come_back_is_not_used_again():
    lender = Lender()
    lender.client.lend()
    lender.client.take_back(0, 9, 0, 0)
    assert lender.client.metrics()["sessions"] == 0


def test_a_client_asks_for_the_time_only_while_nothing_is_lent():
    """The borrower reads the socket, so the answers would wait there."""
    lender = Lender()
    lender.client.lend()
    lender.port.advance(SECOND)
    lender.call()
    assert GetTime not in kinds(lender.wait(5))
    lender.client.take_back(0, 0, 0, 0)
    assert GetTime in kinds(lender.wait(5))


def test_a_request_that_is_handed_over_is_sent_again_later_and_brings_its_session_back():
    lender = Lender()
    request = lender.hand_over(timeout_ms=1_000)
    assert lender.take_sent() == []
    assert request in lender.wait(200)
    lender.answer(request)
    assert lender.ended == [b"done"]
    assert (lender.call().session, lender.last.number) == (request.session, request.number + 1)


def test_a_request_that_is_handed_over_ends_at_its_deadline_and_may_have_happened():
    """The port has not seen it leave: the borrower has sent it."""
    lender = Lender()
    lender.hand_over(timeout_ms=10)
    lender.wait(10)
    assert [str(error) for error in lender.ended] == ["no replica answered; the operation may have happened, may happen yet, or never"]


def test_an_answer_that_speaks_of_the_network_is_left_to_the_node():
    plain_results = Lender().client.lend().plain_results
    answer = AdaptiveReply(0, 1, b"", 1, 1, (b"done",), SPECULATIVE, leader_only=False)
    assert plain_results(answer) == (b"done",)
    assert plain_results(msgspec.structs.replace(answer, leader_only=True)) is None
    assert plain_results(Reply(0, 1, 1, (b"done",))) is None


def test_only_an_answer_of_the_protocol_has_results_for_the_borrower():
    plain_results = Lender("speculative").client.lend().plain_results
    assert plain_results(SpeculativeReply(0, 1, b"", 1, 1, (b"done",), False)) == (b"done",)
    assert plain_results(Reply(0, 1, 1, (b"done",))) is None
