"""SIGHUP: logrotate and administrators send it to a process that is to open its files again. It ends a process only with its terminal."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager


def _terminals() -> list[int]:
    """Which of standard input, output and error are a terminal."""
    return [descriptor for descriptor in range(3) if os.isatty(descriptor)]


@contextmanager
def ending_with_terminal(reopen: Callable[[], object] = lambda: None) -> Iterator[None]:
    """Inside, SIGHUP calls `reopen` in a signal handler. If the process was started in a terminal that has gone, it is as SIGTERM.

    SIGUSR1 and SIGUSR2, which scripts for other servers send, only call `reopen`. A signal that is ignored, as with nohup, stays so.
    """
    terminals = _terminals()

    def handle(number: int, frame: object) -> None:
        if number != signal.SIGHUP or terminals == _terminals():
            reopen()
        else:
            signal.raise_signal(signal.SIGTERM)

    heeded = [number for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2) if signal.getsignal(number) is not signal.SIG_IGN]
    formerly = {number: signal.signal(number, handle) for number in heeded}
    try:
        yield
    finally:
        for number, handler in formerly.items():
            signal.signal(number, handler)
