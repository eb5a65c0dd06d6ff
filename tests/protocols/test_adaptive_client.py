"""Which answers complete a call of Adaptive Speculative Paxos, in any order of arrival."""

from collections.abc import Sequence
from itertools import permutations
from typing import Any, cast

import pytest

from stretto.core.errors import RequestTimeout
from stretto.core.state_machine import FAILURE, UNCOMPARED_FAILURE, NullMachine, encode
from stretto.protocols.adaptive import ADAPTIVE
from stretto.protocols.adaptive.messages import COMMITTED, MATCHED, SPECULATIVE, AdaptiveReply, Conflict
from stretto.replication.messages import Request
from stretto.testing.stage import CLIENT_BASE, Stage

LEADERS, OTHER = (7, b"leader's"), (8, b"another")

Answer = tuple[Any, ...]
"""Its source, its view, a position with a hash, its level, and its result if that is not empty."""


class Asked:
    """A client of `n` replicas, with calls that only `hear` answers."""

    def __init__(self, n: int, calls: int = 1) -> None:
        self.stage = stage = Stage(ADAPTIVE, n, NullMachine, order="auto")
        self.client = client = stage.client()
        for _ in range(calls):
            stage.call(client, b"begin")
        stage.settle()
        self.handles = [stage.call(client, b"x") for _ in range(calls)]
        self.requests = [cast(Request, flight.message) for flight in stage.waiting(Request, to=0)]
        stage.lose()

    def hear(self, answers: Sequence[Answer], call: int = 0) -> None:
        """Let these replies to a call arrive."""
        request = self.requests[call]
        for source, view, (position, summary), level, *result in answers:
            results = (*result,) or (b"",)
            self.client.on_message(source, AdaptiveReply(view, position, summary, request.session, request.number, results, level, False))

    @property
    def is_done(self) -> bool:
        """Whether the first call is complete."""
        return self.handles[0] in self.stage.results

    @property
    def conflicts(self) -> int:
        """How many conflicts the client has reported, and has counted."""
        reported = len(self.stage.waiting(Conflict))
        assert self.client.metrics()["conflicts"] == reported
        return reported


def is_done(n: int, answers: Sequence[Answer]) -> bool:
    """Whether these replies complete a call."""
    asked = Asked(n)
    asked.hear(answers)
    return asked.is_done


def orders(answers: Sequence[Answer]) -> list[Sequence[Answer]]:
    """The orders in which these may arrive, if none overtakes an earlier one of its replica."""
    return [order for order in permutations(answers) if sorted(order, key=lambda answer: answer[0]) == answers]


ENDS = {
    "superquorum": (5, [(0, 0, LEADERS, SPECULATIVE), *((i, 0, LEADERS, SPECULATIVE) for i in (1, 2, 3))], True),
    "one fewer": (5, [(0, 0, LEADERS, SPECULATIVE), *((i, 0, LEADERS, SPECULATIVE) for i in (1, 2))], False),
    "without the leader": (5, [(i, 0, LEADERS, SPECULATIVE) for i in (1, 2, 3, 4)], False),
    "matched by f, and the leader": (5, [(0, 0, LEADERS, SPECULATIVE), (1, 0, LEADERS, MATCHED), (2, 0, LEADERS, MATCHED)], True),
    "matched by one fewer": (5, [(0, 0, LEADERS, SPECULATIVE), (1, 0, LEADERS, MATCHED), (2, 0, LEADERS, SPECULATIVE)], False),
    "matched by f+1 without the leader": (5, [(i, 0, LEADERS, MATCHED) for i in (1, 2, 3)], True),
    "matched by f without the leader": (5, [*((i, 0, LEADERS, MATCHED) for i in (1, 2)), (3, 0, LEADERS, SPECULATIVE)], False),
    "matched before the leader moved on": (3, [(1, 0, LEADERS, MATCHED), (2, 0, OTHER, SPECULATIVE)], False),
    "a speculative answer before its matched one": (
        3,
        [(0, 0, LEADERS, SPECULATIVE), (1, 0, OTHER, SPECULATIVE), (1, 0, LEADERS, MATCHED), (2, 0, OTHER, SPECULATIVE)],
        True,
    ),
    "another view's matched": (3, [(0, 0, LEADERS, SPECULATIVE), (2, 3, LEADERS, MATCHED)], False),
    "committed": (5, [(4, 0, OTHER, COMMITTED)], True),
}


@pytest.mark.thorough
@pytest.mark.parametrize("name", list(ENDS))
def test_the_outcome_is_independent_of_reply_order(name: str) -> None:
    n, replies, done = ENDS[name]
    assert {is_done(n, list(order)) for order in permutations(replies)} == {done}


def test_a_higher_view_starts_a_new_tally() -> None:
    """The reply of view 1's leader and a matched answer of view 0 are no quorum."""
    assert not is_done(3, [(2, 0, LEADERS, MATCHED), (0, 0, OTHER, SPECULATIVE), (1, 1, LEADERS, SPECULATIVE)])
    assert is_done(3, [(2, 0, LEADERS, MATCHED), (1, 1, LEADERS, SPECULATIVE), (2, 1, LEADERS, MATCHED)])


def test_an_older_reply_that_was_overtaken_does_not_replace_one_that_is_the_leaders() -> None:
    replies = [(0, 0, LEADERS, SPECULATIVE), (1, 0, LEADERS, SPECULATIVE), (1, 0, OTHER, SPECULATIVE)]
    assert is_done(5, [*replies, (2, 0, LEADERS, SPECULATIVE), (3, 0, LEADERS, SPECULATIVE)])


@pytest.mark.thorough
def test_a_replica_that_has_appended_the_request_again_replies_with_its_present_log() -> None:
    """It has taken over the leader's entry before the request, which is still its own."""
    again = [(0, 0, LEADERS, SPECULATIVE), *((i, 0, log, SPECULATIVE) for i in (1, 2) for log in (OTHER, LEADERS))]
    assert {is_done(3, order) for order in orders(again)} == {True}


GOOD, WRONG = b"1", b"2"
FAILED, FAILED_TOO = (FAILURE + encode((UNCOMPARED_FAILURE, text)) for text in ("text", "text of another Python"))


@pytest.mark.thorough
@pytest.mark.parametrize(("result", "done"), [(GOOD, True), (WRONG, False)])
def test_equal_logs_are_not_enough_without_equal_results(result: bytes, done: bool) -> None:
    replies = [(0, 0, LEADERS, SPECULATIVE, GOOD), (1, 0, OTHER, SPECULATIVE, GOOD), (1, 0, LEADERS, SPECULATIVE, GOOD)]
    for level in (SPECULATIVE, MATCHED):
        assert {is_done(3, order) for order in orders([*replies, (2, 0, LEADERS, level, result)])} == {done}


def test_texts_of_failures_may_differ() -> None:
    replies = [(0, 0, LEADERS, SPECULATIVE, FAILED), *((i, 0, LEADERS, SPECULATIVE, FAILED_TOO) for i in (1, 2))]
    assert {is_done(3, order) for order in orders(replies)} == {True}


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("others", "is_said"),
    [
        ([(1, 0, LEADERS, SPECULATIVE, WRONG)], True),
        ([(1, 0, LEADERS, SPECULATIVE, WRONG), (2, 0, OTHER, SPECULATIVE, WRONG)], True),
        ([(1, 0, OTHER, SPECULATIVE, WRONG)], False),
        ([], False),
    ],
)
def test_a_call_that_ends_late_says_if_results_differed_though_logs_were_equal(others: list[Answer], is_said: bool) -> None:
    asked = Asked(3)
    asked.hear([(0, 0, LEADERS, SPECULATIVE, GOOD), *others])
    asked.stage.run(6_000_000_000, lambda flight: False)
    end = asked.stage.results[asked.handles[0]]
    assert isinstance(end, RequestTimeout)
    assert ("results differ" in str(end)) == is_said


@pytest.mark.parametrize(
    ("n", "answers", "conflicts"),
    [
        (3, [(0, LEADERS), (1, OTHER)], 1),
        (5, [(0, LEADERS), (1, OTHER)], 0),
        (5, [(0, LEADERS), (1, OTHER), (2, OTHER)], 1),
        (5, [(0, LEADERS), (1, OTHER), (1, LEADERS), (2, OTHER)], 0),
        (5, [(1, OTHER), (2, LEADERS), (0, LEADERS)], 0),
        (5, [(1, OTHER), (2, OTHER), (0, LEADERS)], 1),
    ],
)
def test_a_conflict_is_reported_when_too_many_differ_from_the_leader(n: int, answers: list[Answer], conflicts: int) -> None:
    asked = Asked(n)
    asked.hear([(source, 0, log, SPECULATIVE) for source, log in answers])
    assert asked.conflicts == conflicts


def test_conflicts_of_one_view_are_reported_once_in_a_tick() -> None:
    """If calls of one client conflict, those of others do, and the leader needs to hear it only once. But the report may be lost."""
    asked = Asked(3, calls=3)
    reported = []
    for call in range(3):
        asked.hear([(0, 0, LEADERS, SPECULATIVE), (1, 0, OTHER, SPECULATIVE)], call)
        reported.append(asked.conflicts)
        if call == 1:
            asked.stage.fire(CLIENT_BASE, "tick")
    assert reported == [1, 1, 2]
