"""A renewal that fails is repeated long before the next one is due."""

import asyncio
import threading

from stretto.batteries.keepalive import renewing, renewing_async
from stretto.core.errors import RequestTimeout

HOUR_S = 3_600


def failing_twice(answered):
    errors = [RequestTimeout("no reply"), RequestTimeout("no answer")]

    def renew():
        if errors:
            raise errors.pop()
        answered.set()
        return True

    return renew


def test_in_a_thread():
    answered = threading.Event()
    with renewing(failing_twice(answered), HOUR_S, used_s=HOUR_S / 2):
        assert answered.wait(30)


def test_in_a_task():
    answered = asyncio.Event()
    attempt = failing_twice(answered)

    async def renew():
        return attempt()

    async def main():
        async with renewing_async(renew, HOUR_S, used_s=HOUR_S / 2):
            return await asyncio.wait_for(answered.wait(), 30)

    assert asyncio.run(main())
