"""The direct line for asyncio: a call that is alone bypasses the client's node; see `stretto.client.line`.

    task:    send the request, wait for a future                          go on
    reader:                                      collect equal answers ---^

Through the node, a call takes three iterations of the event loop: to send, to receive, and to wake the task. On the line it takes one, and
the loop never blocks. Line and node share a thread, so the node can take over an open call at any time. It does so when another call
begins, when the answers are late or differ, and when the loan ends.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Sequence
from contextvars import Context
from functools import partial
from time import monotonic_ns
from typing import Any, NamedTuple

from stretto.client import line as lines
from stretto.core.errors import StrettoError
from stretto.core.node import Message
from stretto.replication.messages import Query
from stretto.runtime.client_host import ClientHost
from stretto.runtime.loop import DatagramLoop


def settle(future: asyncio.Future[bytes], outcome: bytes | StrettoError) -> None:
    """End a call with its outcome, unless its caller was cancelled."""
    if future.done():
        return
    if isinstance(outcome, StrettoError):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)


class PromptFuture(asyncio.Future[bytes]):
    """A future that can wake the task which awaits it within the same iteration of the loop."""

    _waiter: tuple[Callable[[Any], object], Context] | None = None

    def add_done_callback(self, callback: Callable[[Any], object], /, *, context: Context | None = None) -> None:
        """Add a callback as asyncio does. A callback with a context is taken to be the waiting task."""
        if context is not None:
            self._waiter = callback, context
        super().add_done_callback(callback, context=context)

    def finish(self, result: bytes) -> None:
        """Set the result, and run the task until it waits again. Only a callback of the loop may call this, as its last step."""
        if self._waiter is None or self.done():
            settle(self, result)
            return
        wake, context = self._waiter
        self.remove_done_callback(wake)
        self.set_result(result)
        context.run(wake, self)


class _Call(NamedTuple):
    """A call on the line. `boot_ns`: when it began, by the boot clock."""

    future: PromptFuture
    operation: bytes
    boot_ns: int
    deadline_ns: int


class AsyncLender(lines.Lender):
    """Lends a session to the tasks of the host's own loop, and makes their calls."""

    def __init__(self, host: ClientHost, message_types: Sequence[type[Message]]) -> None:
        super().__init__(host, message_types)
        self._call: _Call | None = None
        self._is_watching = False

    def ask(self, operation: bytes, timeout_ns: int | None, reads: bool) -> asyncio.Future[bytes] | None:
        """Begin a call on the line; None if it has to go through the node."""
        line = self.line
        if line is None or self._call is not None or (boot_ns := line.time_for(operation)) is None:
            return None
        line.pose(operation, boot_ns, reads)
        line.exchange.send(line.asked[0])
        deadline_ns = monotonic_ns() + (self._host.timeout_ns if timeout_ns is None else timeout_ns)
        self._call = call = _Call(PromptFuture(loop=self._loop), operation, boot_ns, deadline_ns)
        if not self._is_watching:
            self._watch(None)
        return call.future

    def _on_readable(self) -> None:
        line, call = self.line, self._call
        if line is None:  # in the child of a fork
            return
        answered = line.exchange.collect(*line.asked)
        if answered is False:
            return
        if call is None:  # the answers beyond a quorum come after their call has ended
            if answered is None:
                self.recall()
        elif (result := line.result_of(answered)) is not None:
            self._call = None
            call.future.finish(result)
        elif type(line.question) is Query:
            line.pose(call.operation, call.boot_ns, False)
            line.exchange.send(line.asked[0])
        else:
            self.recall()

    def _watch(self, former: _Call | None) -> None:
        """Hand a call to the node if it was already open at the last check. One timer for many calls costs less than one for each."""
        if former is not None and former is self._call:
            self.recall()
        self._is_watching = self._call is not None
        if self._is_watching:
            self._loop.call_later(lines.WAIT_US / 1e6, self._watch, self._call)

    def recall(self) -> None:
        """Take the session back. If a call is open on the line, the node continues it."""
        line, call, self._call = self.line, self._call, None
        if line is None or call is None:
            super().recall()
        elif type(line.question) is Query:
            super().recall()
            self._host.call(call.operation, partial(settle, call.future), call.deadline_ns - monotonic_ns())
        else:
            self.resume(line, line.unfinished(), partial(settle, call.future), call.deadline_ns)

    def metrics(self) -> dict[str, Any]:
        """The host's metrics with the calls of the line. This changes nothing, since other threads and signal handlers may ask."""
        metrics = self._host.metrics()
        if (line := self.line) is not None:
            metrics["completed"] += line.completed + line.queries
            metrics["queries"] += line.queries
            metrics["outstanding"] += self._call is not None
            metrics["sessions"] += 1
        return metrics

    def close(self) -> None:
        """Drop the line and its copy of the socket, after the host has closed. The caller must end an open call."""
        self.line = self._call = None

    def _lend(self) -> None:
        if not isinstance(self._loop, DatagramLoop):  # that loop serves the node's socket outside its iterations already
            super()._lend()

    def _pause(self, sock: socket.socket) -> None:
        self._loop.add_reader(sock, self._on_readable)  # in place of the node's reader

    def _unpause(self, sock: socket.socket) -> None:
        self._loop.add_reader(sock, self._host.host.wire.turn)
