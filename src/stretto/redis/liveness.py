"""Whether the cluster executes operations right now.

A blocking pop that was sent cannot be taken back. If it were sent to a cluster that hangs, its client might give up, and the element would
be lost when the cluster goes on. So it leaves only right after an operation was answered, and only if its client is still there then.
This belongs to the gateway, and runs on no replica.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from time import monotonic

FRESH_SECONDS = 0.01
"""The longest time, in seconds, for which an answer shows that the cluster is alive."""


class Liveness:
    """When an operation was last answered, and the calls that wait for the next answer. `probe()` sends an operation."""

    def __init__(self, probe: Callable[[], None]) -> None:
        self._probe = probe
        self._fresh_until = 0.0
        self._waiting: deque[Callable[[], None]] = deque()

    def when_alive(self, send: Callable[[], None]) -> None:
        """Call `send` now if an operation has just been answered, else at the next answer."""
        if not self._waiting and monotonic() < self._fresh_until:
            send()
        else:
            self._waiting.append(send)
            if len(self._waiting) == 1:
                self._probe()

    def note(self) -> None:
        """An operation was answered."""
        self._fresh_until = monotonic() + FRESH_SECONDS
        while self._waiting:
            self._waiting.popleft()()
