"""Clients that have gone before their command was answered, as they do when a cluster hangs.

Most of them send the command again on a new connection, though it is not lost: the gateway goes on with the same request, which takes
effect once. So until its end is known, no other command leaves, as a Redis that hangs executes none either. A command that has waited here
for a client that has gone too is never sent. The writes of killed and paused clients are awaited in the same way.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from time import monotonic


class Unanswered:
    """How many commands of clients that have gone are still without an answer, and the calls that wait for these answers."""

    def __init__(self) -> None:
        self._count = 0
        self._waiting: deque[Callable[[], None]] = deque()
        self._since: float | None = None

    @property
    def held_seconds(self) -> float:
        """For how long calls have had to wait here; 0 once they have all left."""
        return 0.0 if self._since is None else monotonic() - self._since

    def when_known(self, send: Callable[[], None]) -> None:
        """Call `send` as soon as all these commands are answered: mostly now."""
        if self._count:
            self._waiting.append(send)
        else:
            send()

    def add(self) -> None:
        """A client has gone, or is paused, whose command may still change something."""
        self._count += 1
        self._since = self._since or monotonic()

    def remove(self) -> None:
        """One of these commands is answered."""
        self._count -= 1
        while self._waiting and not self._count:
            self._waiting.popleft()()
        if not self._count:
            self._since = None
