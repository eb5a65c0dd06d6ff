"""Which failures end a process, and which end only the part that failed.

| what fails | what ends |
|---|---|
| the node: an exception out of any call into it (`Bursts.call_node`) | the process |
| storing what the node persists | the process |
| all else: a connection, a page, a question, a look at the network, a thread beside the node | that one thing |

A `Failures` handles the last row. The event loop's exception handler passes everything to it, so an exception that reaches the loop never
ends the process.
"""

from __future__ import annotations

import logging
from asyncio import AbstractEventLoop
from collections import Counter
from time import monotonic_ns
from traceback import walk_tb
from typing import Any

_WARNINGS_NS = 60_000_000_000
"""The shortest time between two warnings of one kind, in nanoseconds."""


def is_own(error: BaseException) -> bool:
    """Whether a caught exception has passed only through Stretto's code. If not, a program's signal handler may have raised it."""
    return all(frame.f_globals.get("__name__", "").startswith("stretto.") for frame, _ in walk_tb(error.__traceback__))


class Failures:
    """Counts failures by kind, and logs each kind to `log` at most once a minute. Any thread may call it."""

    def __init__(self, log: logging.Logger) -> None:
        self.counts: Counter[str] = Counter()
        self._log = log
        self._warned_ns: dict[str, int] = {}

    def bear(self, what: str, error: BaseException | None) -> None:
        """Count and log a failure of `what` that ends nothing else. Any error but an OSError is a bug, so its traceback is logged."""
        self.counts[what] += 1
        self.warn(f"failed {what}", f"{what} failed, and nothing else: {error!r}", None if isinstance(error, OSError) else error)

    def warn(self, kind: str, text: str, error: BaseException | None = None) -> None:
        """Write a warning, of each kind at most one in a minute."""
        now_ns = monotonic_ns()
        if now_ns >= self._warned_ns.get(kind, 0):
            self._warned_ns[kind] = now_ns + _WARNINGS_NS
            self._log.warning(text, exc_info=error)

    def take_from(self, loop: AbstractEventLoop) -> None:
        """Count the exceptions that reach this loop's exception handler from now on; they end nothing."""
        loop.set_exception_handler(self._on_loop_error)

    def _on_loop_error(self, loop: AbstractEventLoop, context: dict[str, Any]) -> None:
        """See `AbstractEventLoop.call_exception_handler`. asyncio names the transport or the socket that it served."""
        what = "a connection" if "transport" in context or "socket" in context else "a task beside the node"
        self.bear(what, context.get("exception") or RuntimeError(context["message"]))
