"""Watching what a service knows: its present state, and then each change.

    for leaders in watch(cluster, Locks.lock_holders, "leader"):
        ...

A method can be watched if it takes a name and returns two things: the present value, and the milliseconds after which that may change by
itself, as when a lease ends (None: never). Every other change publishes an event of the topic `changes_of(method, name)`. So `watch` does
not poll, and notices an expiry in time even if no other client calls the service.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import suppress
from copy import deepcopy
from enum import Enum
from math import inf
from typing import Any, TypeVar, get_type_hints

from stretto.batteries.waiting import Expiry
from stretto.client.async_cluster import AsyncCluster
from stretto.client.cluster import Cluster
from stretto.core.errors import EventsMissed

T = TypeVar("T")

_NOTHING: Any = object()


def changes_of(method: Callable[..., Any], name: str) -> str:
    """The topic of the events that say that `method` returns something else for `name` than before."""
    if isinstance(name, Enum) and str in get_type_hints(method).values():  # the service gets only the value
        name = name.value
    return f"{method.__name__} {name}"


def watch(cluster: Cluster, method: Callable[[Any, str], tuple[T, int | None]], name: str) -> Generator[T, None, None]:
    """Yield the value that `method` returns for `name`: now, and again whenever it has changed.

    Of changes that follow each other closely, only the last is seen. It never ends by itself, and raises what `cluster.call` and
    `cluster.subscribe` raise.
    """
    seen = _NOTHING
    while True:
        with suppress(EventsMissed), cluster.subscribe(changes_of(method, name)) as events:  # what was missed is in the state
            while True:
                expiry = Expiry(inf)  # from before the call, during which the machine may sleep
                known, lasts_ms = cluster.call(method, name)
                if lasts_ms is not None:
                    expiry.seconds = lasts_ms / 1_000
                if known != seen:
                    seen = deepcopy(known)  # the caller may change it
                    yield known
                while expiry.event(events) is not None:
                    expiry = Expiry(0)  # one call covers all queued events


async def watch_async(cluster: AsyncCluster, method: Callable[[Any, str], tuple[T, int | None]], name: str) -> AsyncGenerator[T, None]:
    """`watch` for asyncio: `async for leaders in watch_async(cluster, Locks.lock_holders, "leader")`."""
    seen = _NOTHING
    while True:
        with suppress(EventsMissed):
            async with cluster.subscribe(changes_of(method, name)) as events:
                while True:
                    expiry = Expiry(inf)
                    known, lasts_ms = await cluster.call(method, name)
                    if lasts_ms is not None:
                        expiry.seconds = lasts_ms / 1_000
                    if known != seen:
                        seen = deepcopy(known)
                        yield known
                    while await expiry.event_async(events) is not None:
                        expiry = Expiry(0)
