"""Waiting until something expires, on a machine that may sleep or be paused. A timeout would count neither."""

from __future__ import annotations

from time import CLOCK_BOOTTIME, clock_gettime, time

from stretto.client.subscription import AsyncSubscription, Event, Subscription
from stretto.client.timeouts import at_most

_LOOK_S = 1.0
"""The longest wait between two looks at the clocks, in seconds."""


class Expiry:
    """A time `seconds` after its creation, by the boot clock or the wall clock, whichever is first. So it may come early."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self._boot, self._wall = clock_gettime(CLOCK_BOOTTIME), time()

    @property
    def has_come(self) -> bool:
        """Whether it is this time, or later."""
        return not self.wait_s()

    def passed_s(self) -> float:
        """The seconds since its creation, by the clock that has counted more."""
        return max(clock_gettime(CLOCK_BOOTTIME) - self._boot, time() - self._wall)

    def wait_s(self) -> float:
        """The seconds until the next look at the clocks; 0 if the time has come."""
        return max(0, min(self.seconds - self.passed_s(), _LOOK_S))

    def event(self, events: Subscription) -> Event | None:
        """The next event; None if there is none until this time, or if the subscription is closed."""
        while True:
            event = events.wait(self.wait_s())
            if event is not None or events.is_closed or self.has_come:
                return event

    async def event_async(self, events: AsyncSubscription) -> Event | None:
        """`event` for asyncio."""
        while True:
            async with at_most(self.wait_s()):
                return await anext(events, None)
            if self.has_come:  # type: ignore[unreachable]
                return None
