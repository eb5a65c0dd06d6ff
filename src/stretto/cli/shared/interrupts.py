"""How a command ends: by signals, and despite the threads of a user's service."""

import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import FrameType

from stretto.core.platforms import IS_WINDOWS

_THREADS_EXIT_S = 2.0
"""How long the end of a command waits for threads."""


def abandon_threads_at_exit(status: int) -> None:
    """Exit with this status soon, even if the import of a service has started a thread for which Python would wait for ever."""

    def has_threads() -> bool:
        return any(not each.daemon and each is not threading.main_thread() for each in threading.enumerate())

    def exit_despite_threads() -> None:
        if has_threads():
            with suppress(OSError, ValueError):
                sys.stdout.flush()
            os._exit(status)

    if has_threads():
        timer = threading.Timer(_THREADS_EXIT_S, exit_despite_threads)
        timer.daemon = True
        timer.start()


def obey_sigterm_as_init() -> None:
    """As process 1 of a container, exit on SIGTERM like any other process, until the command installs its own handler.

    Linux drops a signal for which process 1 has no handler: see pid_namespaces(7).
    """
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, lambda number, frame: os._exit(128 + number))


@contextmanager
def ended_by_signals() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP as Ctrl-C, so that this process stops its children before it exits.

    SIGHUP comes when a terminal is closed. If it is ignored, as nohup does, it stays so.

    An event loop has a handler of its own for Ctrl-C, which cancels the main task. An exception raised within a step of the loop would
    leave tasks that never end. The loop sets that handler only where Ctrl-C has its usual one.

    A script that starts a command with `&` lets it ignore Ctrl-C. That stays so: SIGINT is blocked, and has its usual handler only for
    SIGTERM to call.
    """
    if IS_WINDOWS:  # it sends neither signal
        yield
        return
    ignored = signal.getsignal(signal.SIGINT) is signal.SIG_IGN
    if ignored:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        signal.signal(signal.SIGINT, signal.default_int_handler)

    def interrupt(number: int, frame: FrameType | None) -> None:
        handler = signal.getsignal(signal.SIGINT)
        if callable(handler):
            handler(signal.SIGINT, frame)

    numbers = [number for number in (signal.SIGTERM, signal.SIGHUP) if signal.getsignal(number) is not signal.SIG_IGN]
    previous = {number: signal.signal(number, interrupt) for number in numbers}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)
        if ignored:
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
