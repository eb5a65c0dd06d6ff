"""Watches: the current value of a query, followed by each change.

    for leaders in watch(cluster, Locks.lock_holders, "leader"):
        ...

A method can be watched if it takes a name and returns two things: the present value, and the milliseconds after which that may change by
itself, as when a lease ends (None: never). Every other change publishes an event of the topic `changes_of(method, name)`. So `watch` does
not poll, and notices an expiry in time even if no other client calls the service.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import closing
from copy import deepcopy
from enum import Enum
from math import inf
from typing import Any, TypeVar, get_type_hints

from stretto.batteries.waiting import AsyncWait, Wait
from stretto.client.async_cluster import AsyncCluster
from stretto.client.cluster import Cluster

T = TypeVar("T")

_NOTHING: Any = object()


def changes_of(method: Callable[..., Any], name: str) -> str:
    """The topic of the events that say that `method` returns something else for `name` than before."""
    if isinstance(name, Enum) and str in get_type_hints(method).values():  # the service gets only the value
        name = name.value
    return f"{method.__name__} {name}"


def watch(cluster: Cluster, method: Callable[[Any, str], tuple[T, int | None]], name: str) -> Generator[T, None, None]:
    """Yield the value that `method` returns for `name`: now, and again whenever it has changed.

    Of changes that follow each other closely, only the last is seen. It never ends by itself, and outlasts an outage. Raises
    ClusterReset, ClusterClosed, and the errors of `method`.
    """

    def read() -> tuple[T, float]:
        return _in_seconds(*cluster.call(method, name))

    seen = _NOTHING
    with closing(Wait(changes_of(method, name))) as wait:
        while True:
            if (known := wait.attempt(cluster, read)) != seen:
                seen = deepcopy(known)  # the caller may change it
                yield known


async def watch_async(cluster: AsyncCluster, method: Callable[[Any, str], tuple[T, int | None]], name: str) -> AsyncGenerator[T, None]:
    """`watch` for asyncio: `async for leaders in watch_async(cluster, Locks.lock_holders, "leader")`."""

    async def read() -> tuple[T, float]:
        return _in_seconds(*await cluster.call(method, name))

    seen = _NOTHING
    with closing(AsyncWait(changes_of(method, name))) as wait:
        while True:
            if (known := await wait.attempt(cluster, read)) != seen:
                seen = deepcopy(known)
                yield known


def _in_seconds(value: T, lasts_ms: int | None) -> tuple[T, float]:
    return value, inf if lasts_ms is None else lasts_ms / 1_000
