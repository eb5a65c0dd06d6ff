"""Checks that a client returns a result only after it has received a quorum of replies."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from stretto.lab.verify.conformance.rules import Rules
from stretto.lab.verify.history import Operation
from stretto.lab.verify.queries import text_of
from stretto.lab.verify.violation import Violation

_MATCHED, _COMMITTED = 1, 2
"""The levels of an AdaptiveReply."""


class Replies:
    """The replies to one request or query."""

    def __init__(self, *, is_query: bool = False) -> None:
        self.is_query = is_query
        self.is_relayed = False
        """Whether a follower has replied to the leader's relay of the query."""
        self.committed: Any = None
        """A reply about a committed position, if one has come. It needs no quorum."""
        self.senders: dict[tuple[int, int, bytes], tuple[set[int], set[int]]] = {}
        """By cluster size, view and hash: the replicas that have replied so, and those of them that had matched."""

    def add(self, n: int, sender: int, reply: Any, is_matched: bool) -> None:
        held, matched = self.senders.setdefault((n, reply.view, reply.hash), (set(), set()))
        held.add(sender)
        if is_matched:
            matched.add(sender)

    def quorums(self, rules: Rules) -> list[tuple[int, set[int]]]:
        """The groups of equal replies that complete the call: for each, the leader of its view, and its senders."""
        is_quorum = rules.is_read if self.is_query else rules.is_write
        return [(view % n, held) for (n, view, _), (held, matched) in self.senders.items() if is_quorum(n, view, held, matched)]

    def check(self, operation: Operation, rules: Rules) -> None:
        """Raise Violation unless these replies complete the call."""
        if self.committed is not None or self.quorums(rules):
            return
        groups = "; ".join(
            f"from {sorted(held)} of {n} replicas in view {view}, matched by {sorted(matched)}"
            for (n, view, _), (held, matched) in self.senders.items()
        )
        raise Violation("result without a quorum", f"{text_of(operation)} has these groups of equal replies: {groups or 'none'}")


class ReplyObserver:
    """The observer of all clients. Its checks raise Violation.

    It sees messages and results, and no client's tally. So it also covers the compiled normal case.
    """

    def __init__(self, rules: Rules) -> None:
        self.relayed_reads = 0
        """The calls that a query has completed after a follower's reply to its relay."""
        self.reads_without_leader = 0
        """The calls that a query has completed with a quorum of followers."""
        self._rules = rules
        self._requests: dict[tuple[int, int], Replies] = defaultdict(Replies)  # by session and number
        self._queries: dict[tuple[int, int], Replies] = defaultdict(lambda: Replies(is_query=True))  # by client and number
        self._last_query = Replies(is_query=True)

    def received(self, client: int, n: int, sender: int, message: Any) -> None:
        """Record a message that a client of `n` replicas is about to handle."""
        match type(message).__name__:
            case "AdaptiveReply":
                replies = self._requests[message.session, message.number]
                replies.add(n, sender, message, is_matched=message.level >= _MATCHED or sender == message.view % n)
                if message.level == _COMMITTED:
                    replies.committed = message
            case "SpeculativeReply":
                replies = self._requests[message.session, message.number]
                replies.add(n, sender, message, is_matched=False)
                if message.committed:
                    replies.committed = message
            case "QueryReply":
                self._last_query = self._queries[client, message.number]
                self._last_query.add(n, sender, message, message.matched)
                self._last_query.is_relayed |= message.relayed and sender != message.view % n

    def check_request(self, operation: Operation, session: int, number: int) -> None:
        """Check a call that has returned a result of this request."""
        self._requests[session, number].check(operation, self._rules)

    def check_query(self, operation: Operation) -> None:
        """Check a call that the last QueryReply has completed."""
        self._last_query.check(operation, self._rules)
        self.relayed_reads += self._last_query.is_relayed
        self.reads_without_leader += all(leader not in senders for leader, senders in self._last_query.quorums(self._rules))
