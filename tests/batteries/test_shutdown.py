"""Locks and jobs of an asyncio program that cancels its tasks."""

import asyncio
from contextlib import nullcontext, suppress

import pytest

import stretto
from stretto.batteries import Locks, Queues, hold_async, take_async
from stretto.batteries.waiting import Expiry
from stretto.testing import local

pytestmark = pytest.mark.usefixtures("no_yielding")


class Cluster:
    """Executes a call at once, and replies one loop iteration later."""

    life = 1

    def __init__(self):
        self.service, self.calls = local(stretto.combine(Locks, Queues)), []
        self.service.put_job("report", b"")

    async def call(self, method, *arguments):
        self.calls.append(method.__name__)
        result = getattr(self.service, method.__name__)(*arguments)
        await asyncio.sleep(0)
        return result


@pytest.mark.parametrize(("take_it", "calls"), [(hold_async, ["renew_lock", "release_lock"]), (take_async, ["return_job", "finish_job"])])
def test_a_block_that_outlasts_the_main_task_keeps_its_lease(take_it, calls):
    cluster, began, workers = Cluster(), asyncio.Event(), []

    async def work():
        async with take_it(cluster, "report", 3_600):
            began.set()
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            for _ in range(50):
                await asyncio.sleep(0)
        return "done"

    async def main():
        workers.append(asyncio.create_task(work()))
        await began.wait()

    asyncio.run(main())
    assert cluster.calls[1:] == calls
    assert workers[0].result() == "done"


def test_a_block_that_is_never_left_does_not_hold_up_the_end():
    cluster = Cluster()
    block = hold_async(cluster, "report", 3_600)
    asyncio.run(block.__aenter__())
    assert "renew_lock" not in cluster.calls


def test_a_worker_that_is_cancelled_right_after_its_block_has_finished_the_job():
    cluster = Cluster()

    async def work():
        async with take_async(cluster, "report"):
            asyncio.current_task().cancel()

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(work())
    assert cluster.calls[:2] == ["take_job", "finish_job"]


@pytest.mark.parametrize("is_cancelled_again", [False, True])
def test_a_cancelled_task_can_wait_while_it_cleans_up(is_cancelled_again):
    async def silence():
        if is_cancelled_again:
            asyncio.current_task().cancel()
        yield await asyncio.Event().wait()

    async def work():
        asyncio.current_task().cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(0)
        return await Expiry(0).event_async(silence())

    with pytest.raises(asyncio.CancelledError) if is_cancelled_again else nullcontext():
        assert asyncio.run(work()) is None


def test_a_wait_of_no_time_does_not_swallow_ctrl_c():
    async def silence():
        yield await asyncio.Event().wait()

    async def work():
        asyncio.current_task().cancel()
        await Expiry(0).event_async(silence())

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(work())
