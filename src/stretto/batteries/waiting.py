"""Waiting for an event until something expires, on a machine that may sleep or be paused. A timeout would count neither."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from time import CLOCK_BOOTTIME, clock_gettime, time

from stretto.client.subscription import AsyncSubscription, Event, Subscription

_LOOK_S = 1.0
"""The longest wait between two looks at the clocks, in seconds."""


class Expiry:
    """A time `seconds` from now, by the boot clock or the wall clock, whichever is first. So it may come early."""

    def __init__(self, seconds: float) -> None:
        self._boot, self._wall = clock_gettime(CLOCK_BOOTTIME) + seconds, time() + seconds

    def _wait_s(self) -> float:
        return max(0, min(self._boot - clock_gettime(CLOCK_BOOTTIME), self._wall - time(), _LOOK_S))

    def event(self, events: Subscription) -> Event | None:
        """The next event; None if there is none until this time, or if the subscription is closed."""
        while True:
            event = events.wait(self._wait_s())
            if event is not None or events.is_closed or not self._wait_s():
                return event

    async def event_async(self, events: AsyncSubscription) -> Event | None:
        """`event` for asyncio."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._wait_s()):
                    return await anext(events, None)
            if not self._wait_s():
                return None
