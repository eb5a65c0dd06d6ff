"""Runs the command of `stretto lock`, and ends it before its lease can end.

- The command may have children. So it leads a process group of its own, and signals go to that group.
- This process may be killed or stopped. So a second one, `stretto.cli.lock_watchdog`, knows the deadline too. If both are killed, the
  kernel still kills the command, though not its children.
- Only one process group can read the terminal, and a pager in our own may need it. So the command gets it only when it tries to use it.
"""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from math import inf
from queue import Empty, SimpleQueue
from time import sleep

from stretto.batteries.lease_calls import now
from stretto.batteries.locks import HeldLock, LockLost
from stretto.cli import lock_watchdog
from stretto.cli.output import echo

TOKEN_VARIABLE = "STRETTO_LOCK_TOKEN"

_TERMINATE_SHARE, _KILL_SHARE = 1 / 4, 1 / 20
"""The command gets SIGTERM and SIGKILL when these shares of its lease are left. A renewal is due when two thirds are left."""
_MAX_POLL_S = 0.1
_LINGER_S = 5.0
"""How long the rest of the group may outlive the command. A shell exits at once on SIGTERM, while its children still clean up."""

_FORWARDED = (
    signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM, signal.SIGWINCH,
    signal.SIGTSTP,
)  # fmt: skip
_NEEDS_TERMINAL = (signal.SIGTTIN, signal.SIGTTOU)
_OWN_GROUP = 0  # for kill(2)
_PR_SET_PDEATHSIG = 1


def run_locked(arguments: Sequence[str], lock: HeldLock, lease_s: float) -> int:
    """Run a command, and return its exit status as a shell would. Raises LockLost if it had to be stopped.

    `lease_s`: the lock's `left_s` right after a renewal. Call this in the main thread.
    """
    with _caught_signals() as signals, _watchdog() as watchdog:
        command = _LockedCommand(lock, lease_s, watchdog)
        try:
            command.start(arguments)
        except OSError as error:
            echo(f"stretto: cannot run {arguments[0]!r}: {error.strerror}", err=True)
            return 127 if isinstance(error, FileNotFoundError) else 126
        return command.wait(signals)


class _LockedCommand:
    """The command's process group. `watchdog`: the pipe to that process."""

    def __init__(self, lock: HeldLock, lease_s: float, watchdog: int) -> None:
        self._lock = lock
        self._grace_s, self._margin_s = lease_s * (_TERMINATE_SHARE - _KILL_SHARE), lease_s * _KILL_SHARE
        self._poll_s = min(self._margin_s / 2, _MAX_POLL_S)
        self._watchdog = watchdog
        self._deadline_s = self._lease_deadline_s()
        """When this process or the watchdog kills the group, by `now`."""
        self._is_lost = False
        """Whether the group was terminated for its lease. A late renewal cannot undo that, and no longer extends the deadline."""

    def start(self, arguments: Sequence[str]) -> None:
        """Raises OSError if the command cannot be executed, and LockLost."""
        prctl = ctypes.CDLL(None).prctl

        def prepare() -> None:  # in the child, so that the command never runs unwatched; it takes no lock that a thread could hold
            prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
            os.write(self._watchdog, b"%d\n%f\n" % (os.getpid(), self._deadline_s))

        self._lock.check()
        environment = {**os.environ, TOKEN_VARIABLE: str(self._lock.token)}
        self._process = subprocess.Popen(arguments, env=environment, close_fds=False, process_group=0, preexec_fn=prepare)

    def wait(self, signals: SimpleQueue[int]) -> int:
        """Pass on signals until the group has ended, or must be killed."""
        linger_until = inf
        try:
            while self._check_lease() and now() < linger_until:
                if self._process.poll() is None:
                    self._follow_stop()
                elif self._signal(0):
                    linger_until = min(linger_until, now() + _LINGER_S)
                else:
                    break
                with suppress(Empty):
                    if (number := signals.get(timeout=self._poll_s)) != signal.SIGCHLD:
                        self._signal(number)
        finally:
            self._signal(signal.SIGKILL)
            status = self._process.wait()
            _pass_terminal(self._process.pid, os.getpgrp())
        if self._is_lost:
            raise LockLost(f"the lease of the lock {self._lock.name!r} was not renewed, so the command was stopped; see stretto status")
        return status if status >= 0 else 128 - status

    def _check_lease(self) -> bool:
        """Follow the renewals, or terminate the group if they are overdue. Returns False if it must be killed now."""
        deadline_s = self._lease_deadline_s()
        if not self._is_lost and (deadline_s - now() <= self._grace_s or self._deadline_s <= now()):
            self._is_lost = True
            self._signal(signal.SIGTERM)
        self._deadline_s = min(self._deadline_s, deadline_s) if self._is_lost else deadline_s
        with suppress(OSError):  # the watchdog is gone or stopped, and this process keeps the deadline alone
            os.write(self._watchdog, b"%f\n" % self._deadline_s)
        return now() < self._deadline_s

    def _lease_deadline_s(self) -> float:
        return now() + self._lock.left_s - self._margin_s

    def _follow_stop(self) -> None:
        """If job control has stopped the command, give it the terminal, or stop with it until the shell continues this job."""
        group, ours = self._process.pid, os.getpgrp()
        stop = os.waitid(os.P_PID, group, os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT)
        if stop is None or stop.si_code != os.CLD_STOPPED:
            return
        if stop.si_status in _NEEDS_TERMINAL:
            if not _pass_terminal(ours, group):
                self._suspend(_OWN_GROUP)
        elif _pass_terminal(group, ours):  # Ctrl-Z has reached only the command, but the shell waits for our whole group
            self._suspend(_OWN_GROUP)
        elif stop.si_status == signal.SIGTSTP:
            self._suspend(os.getpid())
        else:
            return  # the sender of SIGSTOP resumes the command
        if self._check_lease():
            self._signal(signal.SIGCONT)

    def _suspend(self, target: int) -> None:
        with _handling(signal.SIGTSTP, signal.SIG_DFL):
            os.kill(target, signal.SIGTSTP)
            sleep(self._poll_s)  # an orphaned job does not stop, and would spin

    def _signal(self, number: int) -> bool:
        """Signal the group. Returns False if it has no process that we may signal."""
        try:
            os.killpg(self._process.pid, number)
        except (ProcessLookupError, PermissionError):
            return False
        return True


@contextmanager
def _watchdog() -> Iterator[int]:
    """Start the watchdog, and yield its pipe. It has a session of its own, so that it survives what kills or stops our process group."""
    arguments = [sys.executable, "-I", "-S", lock_watchdog.__file__]
    with subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, start_new_session=True) as process:
        assert process.stdin is not None
        os.set_blocking(process.stdin.fileno(), False)
        try:
            yield process.stdin.fileno()
        finally:
            process.kill()


@contextmanager
def _caught_signals() -> Iterator[SimpleQueue[int]]:
    """Queue SIGCHLD and the forwarded signals. One that is ignored, as under nohup, stays so for the command too."""
    signals = SimpleQueue[int]()
    with ExitStack() as handlers:
        for number in (signal.SIGCHLD, *(each for each in _FORWARDED if signal.getsignal(each) is not signal.SIG_IGN)):
            handlers.enter_context(_handling(number, lambda caught, frame: signals.put(caught)))
        yield signals


@contextmanager
def _handling(number: int, handler: signal._HANDLER) -> Iterator[None]:
    previous = signal.signal(number, handler)
    try:
        yield
    finally:
        signal.signal(number, previous)


def _pass_terminal(giver: int, taker: int) -> bool:
    """If the process group `giver` is in the foreground of our terminal, put `taker` there. Returns whether it has done so."""
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal, _handling(signal.SIGTTOU, signal.SIG_IGN):
        if os.tcgetpgrp(terminal.fileno()) == giver:
            os.tcsetpgrp(terminal.fileno(), taker)
            return True
    return False
