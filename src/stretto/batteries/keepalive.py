"""The client's side of a lease: renew it while a block runs, and release it if the caller is cancelled."""

from __future__ import annotations

import asyncio
import logging
import os
import sys
from _thread import start_new_thread
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Generator, Iterator
from contextlib import AsyncContextDecorator, ContextDecorator, _GeneratorContextManager, asynccontextmanager, contextmanager, suppress
from functools import cache, wraps
from inspect import isasyncgenfunction, iscoroutine, iscoroutinefunction, isgeneratorfunction, unwrap
from math import inf
from queue import Empty, SimpleQueue
from threading import RLock
from typing import Any, NamedTuple, ParamSpec, TypeVar, cast

from stretto.batteries.waiting import Expiry
from stretto.client.async_cluster import AsyncCluster
from stretto.client.cluster import Cluster
from stretto.core.errors import ClusterClosed, ClusterReset, StrettoError
from stretto.core.leases import SHORTEST_SAFE_S, reliable_s

C = TypeVar("C", bound=Cluster | AsyncCluster)
P = ParamSpec("P")
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

logger = logging.getLogger("stretto.client")

_RENEWALS = 3
"""The number of renewals within the time for which a holder counts on its lease."""

_AGAIN_S = 0.1
"""The longest pause after a renewal that has failed, in seconds."""

_returning: set[asyncio.Future[None]] = set()
"""Tasks that await the reply to a cancelled call, in order to release the lease that it grants."""


def milliseconds(seconds: float) -> float:
    """Convert seconds to the milliseconds that a call would carry, for a bounds check. Non-finite values pass through."""
    exact = seconds * 1_000
    return round(exact) if abs(exact) < inf else exact


def _interval_s(lease: float) -> float:
    if lease < SHORTEST_SAFE_S:
        _warn_of_short_leases()
    return reliable_s(lease) / _RENEWALS


@cache
def _warn_of_short_leases() -> None:
    """Warn once in a process."""
    logger.warning("a lease of less than %g s has no margin: it may end while its holder still counts on it", SHORTEST_SAFE_S)


class Origin(NamedTuple):
    """The tag of the cluster that granted a lease (see `Cluster.life`), and the process that holds the lease."""

    cluster_tag: int = 0
    pid: int = 0


def origin_of(cluster: Cluster) -> Origin:
    """Record the origin before requesting a lease. Afterwards, another call may already have switched to a re-created cluster."""
    if not cluster.life:
        cluster.execute(b"")  # changes nothing
    return Origin(cluster.life, os.getpid())


async def origin_of_async(cluster: AsyncCluster) -> Origin:
    """`origin_of` for asyncio."""
    if not cluster.life:
        await cluster.execute(b"")
    return Origin(cluster.life, os.getpid())


def grantor(cluster: C, origin: Origin) -> C:
    """Return the cluster for calls about a lease of this `origin`. Raises ClusterClosed in a forked
    child, and ClusterReset if the cluster was re-created.

    A re-created cluster issues the same tokens and job numbers again, so a call about the old lease would end the lease of another client.
    """
    if origin.pid != os.getpid():
        raise ClusterClosed("this lease belongs to the parent process, so a forked child cannot renew or end it")
    if cluster.life != origin.cluster_tag:
        raise ClusterReset("the cluster was re-created after it granted this lease")
    return cast(C, cluster.in_life(origin.cluster_tag)) if isinstance(cluster, Cluster) else cluster


@contextmanager
def renewing(renew: Callable[[], bool], lease: float, used_s: float) -> Iterator[None]:
    """In the block, a thread calls `renew` three times in each `lease`, until it returns False. A call that fails is soon repeated.

    A lease counts from the beginning of the call that asks for it, and so do the intervals. `used_s`: how long ago the first one began.
    Ctrl-C may come at any step. Inside a `Thread` or an `Event`, it could become a RuntimeError, or leave a lock taken.
    """
    ends, running, pid, interval_s = SimpleQueue[None](), RLock(), os.getpid(), _interval_s(lease)

    def run(due: Expiry) -> None:
        with running:
            while True:
                with suppress(Empty):
                    return ends.get(timeout=due.wait_s())
                if not due.has_come:
                    continue
                due = Expiry(interval_s)
                try:
                    if not renew():
                        return None
                except StrettoError:
                    due = Expiry(min(due.wait_s(), _AGAIN_S))

    try:
        start_new_thread(run, (Expiry(interval_s - used_s),))
        yield
    finally:
        ends.put(None)
        if os.getpid() == pid and not sys.is_finalizing():  # else the thread is gone, and may have left its lock taken
            with running:  # a renewal that came after the lease was given back would take it again
                pass


@asynccontextmanager
async def renewing_async(renew: Callable[[], Awaitable[bool]], lease: float, used_s: float) -> AsyncIterator[None]:
    """`renewing` for asyncio, in a task. It cannot renew while the block computes without an `await`.

    A shutdown cancels all tasks and waits for them, while the block may go on to clean up. A new task then takes over the renewals.
    """
    ends, holder, interval_s = asyncio.Event(), asyncio.current_task(), _interval_s(lease)
    task: asyncio.Task[None]

    async def run(due: Expiry) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(due.wait_s()):
                    await ends.wait()
                return
            if not due.has_come:
                continue
            due = Expiry(interval_s)
            try:
                if not await renew():
                    return
            except StrettoError:
                due = Expiry(min(due.wait_s(), _AGAIN_S))

    def start(due: Expiry) -> asyncio.Task[None]:
        started = asyncio.create_task(run(due))
        started.add_done_callback(replace_if_cancelled)
        return started

    def replace_if_cancelled(ended: asyncio.Task[None]) -> None:
        nonlocal task
        if ended.cancelled() and not ends.is_set() and holder is not None and not holder.done():
            task = start(Expiry(0))

    task = start(Expiry(interval_s - used_s))
    try:
        yield
    finally:
        ends.set()
        await asyncio.gather(task, return_exceptions=True)  # a renewal that came after the lease was given back would take it again
        if not task.cancelled():
            task.result()


class Block(_GeneratorContextManager[T]):
    """A generator-based context manager. As a decorator it refuses coroutines and generators, whose bodies would run after the block."""

    def __call__(self, function: F) -> F:
        """Decorate a function, so that each call runs in such a block."""
        name, inner = self.func.__name__, unwrap(function)
        of_async = f"@{name} would end before an `async def` runs; write `async with {name}_async(...)` inside it"
        of_generator = f"@{name} would end before a generator runs; write `with {name}(...)` inside it"
        if iscoroutinefunction(function) or isasyncgenfunction(function):
            raise TypeError(of_async)
        if isgeneratorfunction(function):
            raise TypeError(of_generator)

        @wraps(function)
        def checked(*arguments: Any, **named: Any) -> Any:
            result = function(*arguments, **named)  # only this shows whether another decorator has run the body
            if iscoroutine(result):
                result.close()
                raise TypeError(of_async)
            if isasyncgenfunction(inner) and isinstance(result, AsyncGenerator | AsyncContextDecorator):
                raise TypeError(of_async)
            if isgeneratorfunction(inner) and isinstance(result, Generator | ContextDecorator):
                raise TypeError(of_generator)
            return result

        return super().__call__(cast(F, checked))


def block(generator: Callable[P, Iterator[T]]) -> Callable[P, Block[T]]:
    """`contextmanager`, for a `Block`."""

    @wraps(generator)
    def begin(*arguments: P.args, **named: P.kwargs) -> Block[T]:
        return Block(generator, arguments, named)  # type: ignore[arg-type]

    return begin


async def unless_cancelled(asking: Coroutine[Any, Any, T], give_back: Callable[[T], Awaitable[Any]]) -> T:
    """Await a call and return its result. If the caller is cancelled first, `give_back` gets the result when it arrives."""
    reply = asyncio.ensure_future(asking)
    try:
        return await asyncio.shield(reply)
    except asyncio.CancelledError:
        _returning.add(task := asyncio.ensure_future(_return(reply, give_back)))
        task.add_done_callback(_returning.discard)
        raise


async def _return(reply: asyncio.Future[T], give_back: Callable[[T], Awaitable[Any]]) -> None:
    with suppress(StrettoError):  # then its lease ends by itself
        await give_back(await reply)
