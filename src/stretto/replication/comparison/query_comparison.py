"""Compares the results of logged queries before a final reply.

A final reply completes a call by itself, so f+1 replicas must agree on its results. The outcome digest shows that for operations, but
leaves out queries; see `stretto.replication.rsm.query_results`. So a replica asks its peers before it sends such a reply:

    r ---GetQueryResults---> peers ---QueryResults---> r ---final reply---> client

Each query gets the result that f+1 replicas have, and fails if there is none. The other calls of its request are not affected, and no
replica stops: damaged data shows in the write digest, or in a checkpoint. A client that counts equal replies needs none of this, so it
adds no delay to a fast path.

A replica that has the request only from a peer's checkpoint lacks these results, and abstains. If all did so after a restart, the client
would have to repeat the query, which a pipeline cannot. So each replica stores its own results after its checkpoints.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import Any

from msgspec.structs import replace

from stretto.core.errors import OperationFailed
from stretto.core.node import Address, Message
from stretto.core.state_machine import FAILURE, comparable, encode, method_of
from stretto.replication.messages import GetQueryResults, QueryResults, Request, Results
from stretto.replication.part import Part, Shared
from stretto.replication.records import Outcome
from stretto.replication.rsm.query_results import NOT_KEPT, ResultsWithQueries, with_queries

_TIMER = "query results"

_SESSIONS_PER_RECORD = 16
"""Each record is copied when it is written, and the results of one request may be many kilobytes."""


@dataclass(slots=True)
class _Deferred:
    """A final reply that waits for the peers' results."""

    request: Request
    results: ResultsWithQueries
    replies: dict[Address, Results]
    """By replica, this one included. Empty results abstain."""
    is_overdue: bool = False
    """Whether the timer has fired since the peers were asked."""

    def votes(self, index: int) -> list[bytes]:
        """The results of one query, at the replicas that have it."""
        return [results[index] for results in self.replies.values() if results and results[index] != NOT_KEPT]


class QueryComparison(Part):
    """The part of a replica that defers final replies with the results of queries. `answer` is the protocol's, and sends such a reply."""

    def __init__(self, shared: Shared, answer: Callable[[Request, int, Results], None]) -> None:
        super().__init__(shared)
        self._answer = answer
        self._deferred: dict[int, _Deferred] = {}  # by position
        self._reported: set[str] = set()  # the methods whose results have differed
        self._retransmit_ns = shared.config.timeouts.ns("retransmit")
        self.handlers = {GetQueryResults: self.on_get_query_results, QueryResults: self.on_query_results}
        self.timers = {_TIMER: self.on_timer}

    def defers(self, request: Request, position: int, results: Results | None) -> bool:
        """Whether a final reply must wait. If so, `answer` is called later, with results that need not."""
        if type(results) is not ResultsWithQueries or not self.group.peers:
            return False
        if position not in self._deferred:
            if not self._deferred:
                self.port.set_timer(_TIMER, self._retransmit_ns)
            self._deferred[position] = _Deferred(request, results, {self.group.index: tuple(results)})
            self._ask(position)
        return True

    def _ask(self, position: int) -> None:
        log, deferred = self.state.log, self._deferred[position]
        summary = log.hash_at(position) if log.start <= position <= log.last else b""
        for peer in self.group.peers:
            if peer not in deferred.replies:
                self.port.send(peer, GetQueryResults(self.group.incarnations, position, summary, deferred.request.session))

    def on_get_query_results(self, source: Address, message: GetQueryResults) -> None:
        """Send our results of a committed entry, if we have executed it."""
        state, position = self.state, message.position
        if not state.is_committed_as(position, message.hash):
            return self.group.ignore("query_results_of_missing_entry")
        if position > state.log.start:
            results = state.results_at(position)
        else:
            record = state.sessions.records.get(message.session)
            results = record.results if record is not None and record.position == position else None
        return self.port.send(source, QueryResults(self.group.incarnations, position, tuple(results or ())))

    def on_query_results(self, source: Address, message: QueryResults) -> None:
        """Count a peer's results, and reply to the client once further ones can change nothing."""
        deferred = self._deferred.get(message.position)
        if deferred is None or len(message.results) not in (0, len(deferred.results)):
            return self.group.ignore("unawaited_query_results")
        deferred.replies[source] = message.results
        if len(deferred.replies) == self.group.n or all(self._agreed(deferred.votes(index)) for index in deferred.results.queries):
            self._decide(message.position)
        return None

    def on_timer(self) -> None:
        """Ask again. After a whole interval, a majority's replies decide, since the other replicas may be down."""
        for position, deferred in list(self._deferred.items()):
            record = self.state.sessions.records.get(deferred.request.session)
            if record is None or record.position != position:
                del self._deferred[position]  # the client has gone on
            elif deferred.is_overdue and len(deferred.replies) >= self.group.quorums.majority:
                self._decide(position)
            else:
                deferred.is_overdue = True
                self._ask(position)
        if self._deferred:
            self.port.set_timer(_TIMER, self._retransmit_ns)

    def _agreed(self, votes: Sequence[bytes]) -> bytes | None:
        """The result that f+1 replicas have, if any."""
        counts = Counter(map(comparable, votes))
        return next((vote for vote in votes if counts[comparable(vote)] >= self.group.quorums.majority), None)

    def _decide(self, position: int) -> None:
        deferred = self._deferred.pop(position)
        results = list(deferred.results)
        for index in sorted(deferred.results.queries):
            votes = deferred.votes(index)
            if len(set(map(comparable, votes))) <= 1:
                results[index] = votes[0] if votes else NOT_KEPT
            else:
                method = method_of(self.state.machine, deferred.request.operations[index])
                results[index] = self._agreed(votes) or _failure_of(method)
                self._report(position, method)
        self._answer(deferred.request, position, tuple(results))

    def _report(self, position: int, method: str) -> None:
        if method not in self._reported:
            self._reported.add(method)
            self.port.report("query results differ", position=position, method=method)

    def records(self) -> list[Message]:
        """See `Part`. Entries that are not committed stay in the log, whose replay gives their results."""
        state = self.state
        kept = (
            (session, record.position, tuple(record.results))
            for session, record in state.sessions.records.items()
            if type(record.results) is ResultsWithQueries and record.position <= state.committed
        )
        groups = batched(kept, _SESSIONS_PER_RECORD, strict=False)
        return [Outcome(state.outcome_at(state.committed), query_results=group) for group in groups]

    def replay(self, record: Message) -> None:
        sessions = self.state.sessions.records
        for session, position, results in record.query_results if isinstance(record, Outcome) else ():
            last = sessions.get(session)
            if last is not None and last.position == position and type(last.results) is ResultsWithQueries:
                sessions[session] = replace(last, results=with_queries(results, last.results.queries))

    def leave_view(self) -> None:
        """See `Part`. The clients repeat their requests."""
        self._deferred = {}
        self.port.cancel_timer(_TIMER)

    def snapshot(self) -> Any:
        return [[position, sorted(each.replies.items()), each.is_overdue] for position, each in sorted(self._deferred.items())]


def _failure_of(method: str) -> bytes:
    text = (
        f"the query {method} gave different results at the replicas; the data is unchanged. It uses something that replicas do not"
        " share, such as a clock, randomness or the environment, perhaps in a library. Use self.now_ns, self.random or an argument instead"
    )
    return FAILURE + encode((OperationFailed.__name__, text))
