"""Which of a client's waiting calls travel together in one request."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

from stretto.core.config import Limits
from stretto.core.framing import HEADER_BYTES
from stretto.core.results import LARGE, MOST_TOGETHER
from stretto.replication.calls import Call
from stretto.replication.messages import Results
from stretto.replication.sent_requests import OPERATION_BYTES, SentRequest, size_of_calls

_REQUEST_BYTES = HEADER_BYTES + 64
"""The overhead of a datagram with a request or an answer, in bytes: all but the operations and results."""


class Batching:
    """Fills a request with as many calls as fit one datagram, if their results are likely to fit one too.

    `has_order`: whether any call of this client has had an `order`. Until then, no call waits for another.
    """

    def __init__(self, limits: Limits) -> None:
        self.has_order = False
        self._max_operations = limits.operations_per_request
        self._datagram_room = limits.max_datagram_bytes - _REQUEST_BYTES
        self._result_room = min(self._datagram_room, MOST_TOGETHER)
        self._result_bytes = 0  # the mean size of a result in the last answer; this estimate falls only slowly

    def take(self, waiting: deque[Call], outstanding: Iterable[SentRequest], latest_ns: int | None = None) -> list[Call]:
        """Remove the calls for the next request from `waiting`.

        A call stays while a call of its order is `outstanding`, or if it has begun after `latest_ns`.
        """
        may_all_leave = latest_ns is None and not self.has_order
        if may_all_leave and len(waiting) == 1:
            return [waiting.pop()]
        room, most = self._datagram_room, max(1, min(self._max_operations, self._result_room // (self._result_bytes + OPERATION_BYTES)))
        if may_all_leave and len(waiting) <= most and size_of_calls(waiting) <= room:
            calls = list(waiting)
            waiting.clear()
            return calls
        busy = {call.order for sent in outstanding for call in sent.calls if call.order} if self.has_order else ()
        calls = []
        passed_over: list[Call] = []
        while waiting:
            call = waiting[0]
            if latest_ns is not None and call.begun_ns > latest_ns:
                break
            if call.order in busy:  # an outstanding request has earlier calls of this order, and might be overtaken
                passed_over.append(waiting.popleft())
                continue
            room -= len(call.operation) + OPERATION_BYTES
            if calls and (room < 0 or len(calls) == most):
                break
            calls.append(waiting.popleft())
        waiting.extendleft(reversed(passed_over))
        return calls

    def note_results(self, results: Results) -> None:
        """Estimate the size of the next results from these."""
        mean = len(results[0]) if len(results) == 1 else sum(map(len, results)) // len(results)
        if mean != self._result_bytes:
            self._result_bytes = max(mean, self._result_bytes * 7 // 8)

    def note_fetched(self, size: int) -> None:
        """A result of `size` bytes must be fetched. Unless it is large by itself, too many calls have travelled together."""
        if size <= LARGE:
            self._result_bytes = max(self._result_bytes, size)
