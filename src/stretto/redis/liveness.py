"""Whether the cluster executes operations right now.

A blocking pop that was sent cannot be taken back. If it were sent to a cluster that hangs, its client might give up, and the element would
be lost when the cluster goes on. So it leaves only when the next operation is answered, and only if its client is still there then.
"""

from __future__ import annotations

from collections.abc import Callable


class Liveness:
    """The calls that wait for the next answer to an operation. `probe()` sends an operation."""

    def __init__(self, probe: Callable[[], None]) -> None:
        self._probe = probe
        self._waiting: list[Callable[[], None]] = []

    def when_alive(self, send: Callable[[], None]) -> None:
        """Call `send` at the next answer."""
        self._waiting.append(send)
        if len(self._waiting) == 1:
            self._probe()

    def note(self) -> None:
        """An operation was answered."""
        waiting, self._waiting = self._waiting, []
        for send in waiting:
            send()
