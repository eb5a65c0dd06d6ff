"""Giving back a lock or job that was taken for a cancelled caller. Otherwise it would stay taken until its lease ends."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, TypeVar

from stretto.core.errors import StrettoError

T = TypeVar("T")

_returning: set[asyncio.Future[None]] = set()
"""The tasks that wait for an answer in order to give back what it brings."""


async def unless_cancelled(asking: Coroutine[Any, Any, T], give_back: Callable[[T], Awaitable[Any]]) -> T:
    """Await a call and return its result. If the caller is cancelled first, `give_back` gets the result when it arrives."""
    answer = asyncio.ensure_future(asking)
    try:
        return await asyncio.shield(answer)
    except asyncio.CancelledError:
        _returning.add(task := asyncio.ensure_future(_return(answer, give_back)))
        task.add_done_callback(_returning.discard)
        raise


async def _return(answer: asyncio.Future[T], give_back: Callable[[T], Awaitable[Any]]) -> None:
    with suppress(StrettoError):  # then its lease ends by itself
        await give_back(await answer)
