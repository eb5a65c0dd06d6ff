"""The dashboard's threads: one polls the members each second, and another measures call latency."""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import Event, Lock, Thread

from stretto.core.config import ClusterConfig, load_config
from stretto.core.errors import ConfigurationError, StrettoError
from stretto.dashboard.history import History, Members
from stretto.runtime.admin.status import ask_present_members
from stretto.runtime.system.error_policy import Failures

INTERVAL_SECONDS = 1.0
_REPLY_TIMEOUT_S = 0.8
_BETWEEN_CALLS_S = 0.05
_REMEMBERED_SECONDS = 5.0
"""The age, in seconds, up to which calls count for the percentiles."""


class Latency:
    """Measures latency by making calls. `call` makes one; None turns the measurement off."""

    def __init__(self, call: Callable[[], object] | None) -> None:
        self.calls = 0
        self.calling = Lock()
        """Held during a call, so that a thread that counts operations can wait until it has ended."""
        self._call = call
        self._times: deque[tuple[float, float]] = deque(maxlen=int(_REMEMBERED_SECONDS / _BETWEEN_CALLS_S))  # when begun, and how long
        self._began: float | None = None

    def run(self, ended: Event) -> None:
        """Make calls until `ended` is set."""
        while self._call is not None and not ended.wait(_BETWEEN_CALLS_S):
            with self.calling:
                self._began = began = time.monotonic()
                with suppress(StrettoError, OSError, RuntimeError):  # a failed call counts with its duration
                    self._call()
                self._times.append((began, time.monotonic() - began))
                self._began = None
                self.calls += 1

    def percentiles_ms(self) -> tuple[float | None, float | None]:
        """The median and the 99th percentile. The call that is being made counts with its time until now."""
        now, began = time.monotonic(), self._began
        times = [seconds for start, seconds in tuple(self._times) if now - start - seconds < _REMEMBERED_SECONDS]
        times = sorted(times + ([] if began is None else [now - began]))
        return (times[len(times) // 2] * 1e3, times[int(0.99 * len(times))] * 1e3) if times else (None, None)


class Watcher:
    """Fills a `History`, as a context manager. `call`: see `Latency`; `file`: the configuration, in which addresses may be edited."""

    def __init__(self, config: ClusterConfig, call: Callable[[], object] | None, file: Path | None = None) -> None:
        self._file = file
        self.history = History(config)
        self._latency = Latency(call)
        self._failures = Failures(logging.getLogger("stretto.dashboard"))
        self._counted = 0  # the calls of our own that the history has left out
        self._ended = Event()
        self._threads = [Thread(target=self._run, daemon=True), Thread(target=self._latency.run, args=(self._ended,), daemon=True)]

    def __enter__(self) -> Watcher:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._ended.set()  # do not join: a call in progress may take long

    def _run(self) -> None:
        due = time.monotonic()
        while not self._ended.wait(max(0.0, due - time.monotonic())):
            due = max(due + INTERVAL_SECONDS, time.monotonic())
            try:
                self._poll()
            except Exception as error:  # threads or sockets may be exhausted for now; the next poll retries
                self._failures.record("polling the members", error)

    def _poll(self) -> None:
        waited = self._latency.calling.acquire(timeout=_BETWEEN_CALLS_S)
        try:
            calls = self._latency.calls
            config, members = self._ask(self.history.state[0])
        finally:
            if waited:
                self._latency.calling.release()
        self.history.add(time.time(), config, members, calls - self._counted, self._latency.percentiles_ms())
        self._counted = calls

    def _ask(self, config: ClusterConfig) -> tuple[ClusterConfig, Members]:
        """Poll the known addresses. If some are silent, poll the file's addresses too, and use the set with more replies."""
        asked = [ask_present_members(config, _REPLY_TIMEOUT_S)]
        if self._file is not None and _silent(asked[0][1]):
            with suppress(ConfigurationError):  # the file may be half written
                edited = load_config(self._file)
                if edited.digest() == config.digest() and edited.members != config.members:
                    asked.append(ask_present_members(edited, _REPLY_TIMEOUT_S))
        return min(asked, key=lambda found: _silent(found[1]))


def _silent(members: Members) -> int:
    return sum(member["metrics"] is None for member in members)
