"""Checks a replica that restarts after a crash during a sync, against the messages that had left before that sync.

A broken rule shows here at once. To lose a call, it would take a second fault at the right moment.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from stretto.core.node import Address, Replica
from stretto.lab.verify.violation import Violation

_REPLIES = ("AdaptiveReply", "QueryReply", "PrepareOk")
"""The messages by which a replica counts in a quorum for its log up to their `position`."""


def is_prepare(message: Any) -> bool:
    """Whether a message carries a leader's entries."""
    return type(message).__name__ == "Prepare"


class EarlySendObserver:
    """The observer of all replicas. Its check raises Violation."""

    def __init__(self) -> None:
        self.lost_entries = 0
        """The entries that leaders had sent, and lacked after a restart."""

    def on_restart(self, address: Address, replica: Replica, sent: Sequence[Any]) -> None:
        """Check a replica that has kept its disk. `sent`: the messages that left before its interrupted sync."""
        last, lost = replica.state.log.last, set[int]()
        for message in sent:
            if is_prepare(message):
                lost.update(range(max(message.first, last + 1), message.first + len(message.entries)))
                if lost and replica.view <= message.view:
                    reason = f"replica {address} restarted in view {replica.view} without position {min(lost)}"
                    raise Violation("leader resumed its view", f"{reason}, which it had sent in view {message.view}")
            elif type(message).__name__ in _REPLIES and message.position > last:
                reason = f"replica {address} had replied about position {message.position}, and restarted with a log up to {last}"
                raise Violation("reply before its sync", reason)
        self.lost_entries += len(lost)
