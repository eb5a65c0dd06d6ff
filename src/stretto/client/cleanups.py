"""The asyncio work that gives locks and jobs back. It outlives a cancelled caller, and a cluster's `close` waits for it."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

from stretto.client.connection import running_loop

_CLOSE_TIMEOUT_S = 1.0

_pending: dict[asyncio.Future[None], object] = {}
"""The cluster of each cleanup. This also keeps the tasks alive, to which an event loop refers only weakly."""


def start_cleanup(cluster: object, work: Coroutine[Any, Any, None]) -> None:
    """Run `work` in a task of its own. A cancelled task cannot do it: anyio cancels that again at every `await`."""
    task = asyncio.create_task(work)
    _pending[task] = cluster
    task.add_done_callback(_pending.pop)


@contextmanager
def cleaning_up(cluster: object) -> Iterator[None]:
    """Count the block as a cleanup, which runs in the caller's own task."""
    done = asyncio.get_running_loop().create_future()
    try:
        _pending[done] = cluster
        yield
    finally:
        _pending.pop(done, None)
        done.set_result(None)


def cleanups_of(cluster: object) -> list[asyncio.Future[None]]:
    """The cluster's unfinished cleanups in the running event loop."""
    return [each for each, owner in _pending.copy().items() if owner is cluster and each.get_loop() is running_loop()]


async def wait_for_cleanups(cluster: object) -> None:
    """Wait until the cluster has no cleanups, for at most a second. One may start another."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + _CLOSE_TIMEOUT_S
    while (pending := cleanups_of(cluster)) and loop.time() < deadline:
        await asyncio.wait(pending, timeout=deadline - loop.time())
