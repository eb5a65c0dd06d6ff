"""Single rules of a client: when a read is a query, and what it learns from results."""

import pytest
from test_client import OPENED, Caller
from test_lending import Lender

from stretto.core.results import REFERENCE_BYTES
from stretto.protocols.adaptive.messages import SPECULATIVE, AdaptiveReply
from stretto.replication.messages import Query, Request


def with_a_session():
    caller = Caller("multipaxos")
    caller.answer(caller.call(), OPENED)
    return caller


@pytest.mark.parametrize(("leader_only", "kind"), [(False, Query), (True, Request)])
def test_a_read_is_an_operation_while_only_the_leader_takes_requests(leader_only, kind):
    lender = Lender()
    lender.hear(0, AdaptiveReply(0, 1, b"", 1, 1, (b"",), SPECULATIVE, leader_only))
    assert [type(message) for message in lender.begin(b"x", reads=True)] == [kind]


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
