"""Workers that never give a job up: loops around `take`, for a queue and for its dead queue.

    async with work_async(cluster, "charge", charge):       # awaits charge(job) for each job, again and again until it returns
        ...

A dead queue does not limit the attempts. So a worker needs nothing new from the service, and suits a cluster of any version.

Both queues share `limit` slots. A worker that took a job without a free slot would keep it from the other workers. So a loop gets a slot
first, and then calls `take` without waiting. While there are jobs, all loops do that concurrently. Once a queue is empty, one of its
loops waits for the next job, without a slot, and the others wait for that loop.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack, closing
from enum import Enum
from inspect import isasyncgen, isawaitable, iscoroutine, iscoroutinefunction, isgenerator
from math import inf
from threading import TIMEOUT_MAX, Condition, Event, Lock, Thread, get_ident
from time import monotonic
from typing import Any, NamedTuple

from stretto.batteries.keepalive import async_block, block
from stretto.batteries.queues import DEAD, Job, NoJob, take, take_async, topic_of
from stretto.batteries.waiting import AsyncWait, Wait
from stretto.client.async_cluster import AsyncCluster
from stretto.client.cluster import Cluster
from stretto.core.errors import ClusterClosed

logger = logging.getLogger("stretto.client")

_LEASE_S = 10.0
_POLL_S = 1.0
"""The pause after a `take` without a job, or with an error, in seconds. No event announces that a delayed job is due."""
_SLOT_TIMEOUT_S = 0.1
"""How long a waiter without a free slot keeps its turn among the waiters of all workers, in seconds."""
_NOT_RUN = "work cannot run the body of an async function or a generator; pass a plain function, or use work_async"


class _Source(NamedTuple):
    """A queue, the number of loops that take its jobs, and their arguments for `take`."""

    queue: str
    loops: int
    options: dict[str, Any]


def _sources(queue: str, handler: object, limit: int, timeout: float) -> list[_Source]:
    """Check a worker's arguments, and return its two queues."""
    name = queue.value if isinstance(queue, Enum) else queue
    if name.endswith(DEAD):
        raise ValueError(f"{name!r} is a dead queue; name {name.removesuffix(DEAD)!r}, whose worker takes the dead jobs too")
    if not callable(handler):
        raise TypeError(f"the handler is {handler!r}; pass a function that takes a job")
    if not isinstance(limit, int) or limit < 1:
        raise ValueError(f"limit={limit!r}; it counts the handlers that run at a time, so it must be an integer of at least 1")
    if timeout is None or not 0 < timeout < inf:
        raise ValueError(f"timeout={timeout!r}; it limits each attempt, so it must be a positive and finite number of seconds")
    common = {"lease": _LEASE_S, "timeout": 0, "longest": timeout}
    return [_Source(name, limit, {**common, "retry": 1, "backoff": 1.6}), _Source(name + DEAD, max(limit // 2, 1), {**common, "retry": 60})]


def _log_failed_take(source: _Source, error: Exception) -> None:
    logger.warning("cannot take a job of the queue %r, will retry: %s: %s", source.queue, type(error).__name__, error)


def _log_failed_job(job: Job, error: BaseException) -> None:
    logger.warning("attempt %d of job %d of the queue %r failed, will retry", job.attempt, job.number, job.queue, exc_info=error)


@async_block
async def work_async(
    cluster: AsyncCluster, queue: str, handler: Callable[[Job], Awaitable[object]], *, limit: int = 16, timeout: float = 30.0
) -> AsyncIterator[None]:
    """While the block runs, await `handler(job)` for the jobs of `queue`, at most `limit` at a time. A job is done when that returns.

    A handler that raises, or that is cancelled after `timeout` seconds, is logged and repeated for ever, after growing pauses. After ten
    attempts its job is in the dead queue, of which `stretto status` warns. Dead jobs get at most half of `limit`, but at least one.

    The worker outlasts outages and restores; only closing the client stops it early. The end of the block starts no more handlers, and
    waits for the running ones. If the block raises or is cancelled, it cancels them and returns their jobs.
    """
    if isinstance(cluster, Cluster):  # type: ignore[unreachable]
        raise TypeError("work_async needs a cluster from connect_async; use work with one from connect")
    sources = _sources(queue, handler, limit, timeout)
    worker = _AsyncWorker(cluster, handler, limit, timeout)
    try:
        for source in sources:
            worker.start(source)
        yield
        await worker.stop(cancels_handlers=False)
    finally:
        await worker.stop(cancels_handlers=True)


class _AsyncWorker:
    """The loops of `work_async`, each a task."""

    def __init__(self, cluster: AsyncCluster, handler: Callable[[Job], Awaitable[object]], limit: int, timeout: float) -> None:
        self._cluster = cluster
        self._handler = handler
        self._timeout = timeout
        self._slots = asyncio.Semaphore(limit)
        self._loops: list[asyncio.Task[None]] = []
        self._busy: set[asyncio.Task[None]] = set()  # the loops that have a job
        self._owner = asyncio.current_task()
        self._has_ended = False

    def start(self, source: _Source) -> None:
        waiter = asyncio.Lock()
        self._loops += [asyncio.create_task(self._loop(source, waiter), name="stretto worker") for _ in range(source.loops)]

    async def stop(self, *, cancels_handlers: bool) -> None:
        self._has_ended = True
        for task in self._loops:
            if cancels_handlers or task not in self._busy:
                task.cancel()
        if running := [task for task in self._loops if not task.done()]:
            await asyncio.wait(running)

    async def _loop(self, source: _Source, waiter: asyncio.Lock) -> None:
        while not self._has_ended:
            try:
                await self._wait_and_run(source, waiter)
                while not self._has_ended:
                    await self._slots.acquire()
                    await self._run(source)
            except NoJob:
                pass
            except ClusterClosed:
                return
            except Exception as error:
                _log_failed_take(source, error)

    async def _wait_and_run(self, source: _Source, waiter: asyncio.Lock) -> None:
        """Become the queue's waiter, and run one job. The next loop becomes the waiter as soon as that job is taken."""

        async def attempt() -> tuple[bool, float]:
            try:
                async with asyncio.timeout(_SLOT_TIMEOUT_S):
                    await self._slots.acquire()
            except TimeoutError:
                wait.close()
                await self._slots.acquire()
            try:
                await self._run(source, on_taken=waiting.close)
            except NoJob:
                return False, _POLL_S
            return True, 0

        with ExitStack() as waiting:
            await waiter.acquire()
            waiting.callback(waiter.release)
            wait = waiting.enter_context(closing(AsyncWait(topic_of(source.queue), topic_of(source.queue))))
            try:
                while not await wait.attempt(self._cluster, attempt):
                    pass
            except ClusterClosed:
                raise
            except Exception:
                await asyncio.sleep(_POLL_S)  # as the waiter, so that the other loops do not repeat the call meanwhile
                raise

    async def _run(self, source: _Source, on_taken: Callable[[], object] = lambda: None) -> None:
        """With a slot, take a job and run it, and then free the slot. Raises only if it gets no job, or if the worker is stopped."""
        task, job = asyncio.current_task(), None
        assert task is not None
        try:
            async with take_async(self._cluster, source.queue, **source.options) as job:
                on_taken()
                self._busy.add(task)
                async with asyncio.timeout(self._timeout):
                    await self._handler(job)
        except (Exception, asyncio.CancelledError) as error:
            if job is None or (isinstance(error, asyncio.CancelledError) and self._is_stopped(task)):
                raise
            _log_failed_job(job, error)
        finally:
            self._busy.discard(task)
            self._slots.release()
        while task.cancelling():  # a handler's leftover would turn later timeouts into cancellations
            task.uncancel()

    def _is_stopped(self, task: asyncio.Task[None]) -> bool:
        """Whether a loop was cancelled by `stop`, or by a shutdown of all tasks. Any other cancellation is a failure of its handler."""
        is_shutdown = self._owner is None or self._owner.done() or self._owner.cancelling() > 0
        return task.cancelling() > 0 and (self._has_ended or is_shutdown)


@block
def work(cluster: Cluster, queue: str, handler: Callable[[Job], object], *, limit: int = 1, timeout: float = 30.0) -> Iterator[None]:
    """`work_async` with threads: `with work(cluster, "mail", send)`.

    A thread cannot be cancelled, so a handler needs timeouts of its own. One that exceeds `timeout` still counts towards `limit`, but
    loses its job within ten more seconds. The end of the block waits that long at most.
    """
    if isinstance(cluster, AsyncCluster):  # type: ignore[unreachable]
        raise TypeError("work needs a cluster from connect; use work_async with one from connect_async")
    if iscoroutinefunction(handler):
        raise TypeError(_NOT_RUN)
    sources = _sources(queue, handler, limit, timeout)
    worker = _Worker(cluster, handler, limit)
    try:
        for source in sources:
            worker.start(source)
        yield
    finally:
        worker.stop(timeout + _LEASE_S)


class _Worker:
    """The loops of `work`, each a thread. See `_AsyncWorker`."""

    def __init__(self, cluster: Cluster, handler: Callable[[Job], object], limit: int) -> None:
        self._cluster = cluster
        self._handler = handler
        self._slots = _FairSemaphore(limit)
        self._loops: list[Thread] = []
        self._waits: dict[str, Wait] = {}  # the latest, by queue
        self._has_ended = Event()

    def start(self, source: _Source) -> None:
        waiter = Lock()
        for _ in range(source.loops):
            thread = Thread(target=self._loop, args=(source, waiter), name="stretto worker", daemon=True)
            thread.start()
            self._loops.append(thread)

    def stop(self, timeout_s: float) -> None:
        self._has_ended.set()
        for wait in self._waits.copy().values():
            wait.interrupt()
        deadline = monotonic() + timeout_s
        for thread in self._loops:
            thread.join(min(deadline - monotonic(), TIMEOUT_MAX))
        if any(thread.is_alive() for thread in self._loops):
            logger.warning("a worker's block ends while a handler still runs, after %g s; give the handler's calls timeouts", timeout_s)

    def _loop(self, source: _Source, waiter: Lock) -> None:
        while not self._has_ended.is_set():
            try:
                self._wait_and_run(source, waiter)
                while not self._has_ended.is_set():
                    self._slots.acquire()
                    self._run(source)
            except NoJob:
                pass
            except ClusterClosed:
                return
            except Exception as error:
                _log_failed_take(source, error)

    def _wait_and_run(self, source: _Source, waiter: Lock) -> None:
        def attempt() -> tuple[bool, float]:
            if not self._slots.acquire(_SLOT_TIMEOUT_S):
                wait.close()
                self._slots.acquire()
            try:
                self._run(source, on_taken=waiting.close)
            except NoJob:
                return False, _POLL_S
            return True, 0

        with ExitStack() as waiting:
            waiting.enter_context(waiter)
            wait = self._waits[source.queue] = waiting.enter_context(closing(Wait(topic_of(source.queue), topic_of(source.queue))))
            try:
                while not wait.attempt(self._cluster, attempt):
                    pass
            except ClusterClosed:
                raise
            except Exception:
                self._has_ended.wait(_POLL_S)
                raise

    def _run(self, source: _Source, on_taken: Callable[[], object] = lambda: None) -> None:
        job = None
        try:
            if not self._has_ended.is_set():
                with take(self._cluster, source.queue, **source.options) as job:
                    on_taken()
                    if self._has_ended.is_set():
                        raise _Ended
                    _check_result(self._handler(job))
        except _Ended:
            pass
        except BaseException as error:  # a `sys.exit` would end only this thread, silently
            if job is None:
                raise
            _log_failed_job(job, error)
        finally:
            self._slots.release()


class _Ended(Exception):
    """Returns a job that has come after the end of the block."""


def _check_result(result: object) -> None:
    """A handler that only wraps an async function returns before any work is done, so its job must not be finished."""
    if iscoroutine(result):
        result.close()
    if isawaitable(result) or isgenerator(result) or isasyncgen(result):
        raise TypeError(_NOT_RUN)


class _FairSemaphore:
    """Serves threads first come, first served. `threading.Semaphore` lets the loops of a busy queue starve those of the other."""

    def __init__(self, slots: int) -> None:
        self._free = slots
        self._waiting = deque[int]()
        self._changed = Condition()

    def acquire(self, timeout_s: float | None = None) -> bool:
        with self._changed:
            self._waiting.append(get_ident())
            is_acquired = self._changed.wait_for(lambda: self._free > 0 and self._waiting[0] == get_ident(), timeout_s)
            self._waiting.remove(get_ident())
            self._free -= is_acquired
            self._changed.notify_all()
        return is_acquired

    def release(self) -> None:
        with self._changed:
            self._free += 1
            self._changed.notify_all()
