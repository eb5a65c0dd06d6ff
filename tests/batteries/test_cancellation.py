"""A task leaves no lock or job behind, at whichever `await` it is cancelled.

An embedded cluster withdraws a cancelled call that has not run yet, as a real client withdraws one that is not sent.
"""

import asyncio
from contextlib import suppress
from itertools import count

import anyio
import pytest

import stretto
from stretto.batteries import Locks, Queues, hold_async, lease_calls, take_async
from stretto.client import cleanups
from stretto.client.embedded.connections import AsyncEmbeddedConnection
from stretto.testing import EmbeddedCluster

Both = stretto.combine(Locks, Queues)
LEASE_S = 3_600


class Request:
    """A task with a client of its own, which takes the lock or a job of `name`."""

    def __init__(self, target, take_it, name, raises):
        self.cluster, self.scope = stretto.connect_async(target), anyio.CancelScope()
        self.has_finished_block = False
        self.task = asyncio.create_task(self._run(take_it, name, raises))

    async def _run(self, take_it, name, raises):
        with self.scope, suppress(KeyError):
            async with self.cluster, take_it(self.cluster, name, LEASE_S):
                await asyncio.sleep(0)
                if raises:
                    raise KeyError
                self.has_finished_block = True


async def other_tasks_end():
    while others := asyncio.all_tasks() - {asyncio.current_task()}:
        await asyncio.wait(others)


@pytest.mark.parametrize(
    "path", ["free", *(pytest.param(path, marks=pytest.mark.thorough) for path in ("waits", "raises", "late", "hedged"))]
)
@pytest.mark.parametrize("library", ["asyncio", "anyio"])
@pytest.mark.parametrize("take_it", [hold_async, take_async])
def test_cancellation_in_each_loop_iteration_leaves_no_lease(monkeypatch, take_it, library, path):
    monkeypatch.setattr(cleanups, "_CLOSE_TIMEOUT_S", 60)
    monkeypatch.setattr(AsyncEmbeddedConnection, "retransmits", path != "hedged", raising=False)
    monkeypatch.setattr(lease_calls.AsyncGrant, "is_half_used", path == "late")
    target = EmbeddedCluster(Both)
    service = stretto.connect(target).service(Both)

    async def cancel_after(iterations):
        name = str(iterations)
        token, _ = service.acquire_lock(name, 1_000)
        request, offered_at = Request(target, take_it, name, path == "raises"), min(iterations, 20 if path == "waits" else 0)
        for iteration in range(iterations + 1):
            if iteration == offered_at:
                service.release_lock(name, token)
                service.put_job(name, b"")
            await asyncio.sleep(0)
        was_done = request.task.done()
        (request.scope if library == "anyio" else request.task).cancel()
        await other_tasks_end()
        assert request.task.cancelled() or request.task.exception() is None
        with pytest.raises(stretto.ClusterClosed):
            await request.cluster.execute(b"")
        assert service.lock_holders(name)[0] == [], iterations
        if take_it is take_async:
            target.advance(2 * LEASE_S if request.has_finished_block else 2)
            job = service.take_job(name, 1_000)
            assert isinstance(job, int) == request.has_finished_block, iterations
            assert request.has_finished_block or service.finish_job(job.number, job.attempt)
        return was_done

    assert next(iterations for iterations in count() if asyncio.run(cancel_after(iterations))) > 5


def test_close_waits_for_the_release_of_another_task():
    target = EmbeddedCluster(Locks)

    async def main():
        leaves = asyncio.Event()

        async def work():
            async with hold_async(cluster, "report", LEASE_S):
                leaves.set()

        async with asyncio.TaskGroup() as tasks, stretto.connect_async(target) as cluster:
            tasks.create_task(work())
            await leaves.wait()

    asyncio.run(main())
    assert stretto.connect(target).call(Locks.lock_holders, "report")[0] == []


@pytest.mark.parametrize("groups", [0, 3])
@pytest.mark.parametrize("take_it", [hold_async, take_async])
def test_close_right_after_cancel_leaves_no_lease(monkeypatch, take_it, groups):
    """The task may still be acquiring, and its cancellation may have to pass through task groups."""
    monkeypatch.setattr(cleanups, "_CLOSE_TIMEOUT_S", 60)
    target = EmbeddedCluster(Both)
    service = stretto.connect(target).service(Both)

    async def cancel_after(iterations):
        name, entered = str(iterations), asyncio.Event()

        async def work(depth):
            if depth:
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(work(depth - 1))
                return
            async with take_it(cluster, name, LEASE_S):
                entered.set()
                try:
                    await asyncio.Event().wait()
                finally:
                    await asyncio.sleep(0.01)

        service.put_job(name, b"")
        async with stretto.connect_async(target) as cluster:
            task = asyncio.create_task(work(groups))
            for _ in range(iterations):
                await asyncio.sleep(0)
            task.cancel()
        target.advance(2)
        assert service.lock_holders(name)[0] == [], iterations
        assert service.finish_job((job := service.take_job(name, 1_000)).number, job.attempt)
        return entered.is_set()

    assert next(iterations for iterations in count() if asyncio.run(cancel_after(iterations))) > 1


def test_close_waits_neither_for_its_own_block_nor_for_a_holder_that_goes_on(monkeypatch):
    monkeypatch.setattr(cleanups, "_CLOSE_TIMEOUT_S", LEASE_S)

    async def close_when_cancelled(cluster):
        async with hold_async(cluster, "inner", LEASE_S):
            asyncio.current_task().cancel()
            try:
                await asyncio.Event().wait()
            finally:
                await cluster.close()

    async def main():
        async with stretto.connect_async(Locks) as cluster, hold_async(cluster=cluster, name="outer", ttl=LEASE_S):
            done, _ = await asyncio.wait([asyncio.create_task(close_when_cancelled(cluster))], timeout=60)
            assert done

    asyncio.run(main())


def test_close_gives_up_on_a_cleanup_without_a_reply(monkeypatch):
    monkeypatch.setattr(cleanups, "_CLOSE_TIMEOUT_S", 0.01)

    async def main():
        async with stretto.connect_async(Locks) as cluster:
            cleanups.start_cleanup(cluster, asyncio.Event().wait())
        await cluster.execute(b"")

    with pytest.raises(stretto.ClusterClosed):
        asyncio.run(main())
