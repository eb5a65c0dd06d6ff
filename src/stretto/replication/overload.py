"""How a client tells an overloaded cluster from one that is down: a backlog waits while the cluster makes progress."""

from __future__ import annotations

from stretto.replication.calls import Call
from stretto.replication.messages import TimeReply

_RECENT_NS = 2_000_000_000
"""For how long an observation counts. A client with open calls gets a `TimeReply` every second."""


class OverloadDetector:
    """Remembers when the cluster was last seen overloaded. This affects only which error a call gets."""

    def __init__(self) -> None:
        self._seen_ns: int | None = None
        self._last_report: TimeReply | None = None

    def note_overload(self, now_ns: int) -> None:
        """The cluster has completed a request while a backlog waits."""
        self._seen_ns = now_ns

    def on_reply(self, reply: TimeReply, now_ns: int) -> None:
        """Take a leader's report of its backlog. It counts if the leader has committed since its previous report."""
        if reply.has_backlog:
            previous, self._last_report = self._last_report, reply
            if previous is not None and reply.sent_ns - previous.sent_ns < _RECENT_NS and reply.committed > previous.committed:
                self.note_overload(now_ns)

    def explains(self, call: Call) -> bool:
        """Whether overload was seen during this call, shortly before its deadline."""
        return self._seen_ns is not None and self._seen_ns > max(call.begun_ns, call.deadline_ns - _RECENT_NS)
