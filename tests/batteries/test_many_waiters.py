"""Several callers wait for one lock or queue of a real cluster."""

import asyncio

import pytest

import stretto
from stretto.batteries import Queues, hold_async, take_async
from stretto.lab.bench.waiters import measure
from support.combined_clusters import config_of

pytestmark = pytest.mark.processes


@pytest.fixture
def run(processes, monkeypatch):
    """Runs a coroutine function with two clients. Only wakeups can end its waits in time."""
    monkeypatch.setattr("stretto.batteries.waiting._FALLBACK_S", 3_600)
    config = config_of(1)
    processes(config)

    async def main(test):
        async with asyncio.timeout(60), stretto.connect_async(config) as one, stretto.connect_async(config) as other:
            await test(one, other)

    return lambda test: asyncio.run(main(test))


async def meet(block, barrier):
    async with block:
        await barrier.wait()


@pytest.mark.parametrize("delay_ms", [0, 50])
def test_several_jobs_reach_as_many_workers_behind_a_cancelled_one(run, delay_ms):
    async def test(*clusters):
        barrier = asyncio.Barrier(5)
        workers = [asyncio.create_task(meet(take_async(clusters[index % 2], "mail"), barrier)) for index in range(6)]
        await asyncio.sleep(0.2)
        workers.pop(0).cancel()
        await asyncio.gather(*(clusters[0].call(Queues.put_job, "mail", b"", 0, delay_ms) for _ in workers), *workers)
        assert await clusters[0].call(Queues.count_jobs, "mail") == 0

    run(test)


def test_one_release_admits_a_waiter_for_each_permit(run):
    async def test(*clusters):
        barrier = asyncio.Barrier(4)
        async with hold_async(clusters[0], "table", 3_600):
            readers = asyncio.gather(*(meet(hold_async(cluster, "table", 3_600, permits=4), barrier) for cluster in clusters * 2))
            await asyncio.sleep(0.2)
            assert not barrier.n_waiting
        await readers

    run(test)


def test_a_loop_does_not_starve_the_waiters(run, monkeypatch):
    monkeypatch.setattr("stretto.batteries.locks._YIELD_S", 60)
    turns = []

    async def loop(cluster, name):
        for _ in range(4):
            async with hold_async(cluster, "report", 3_600):
                turns.append(name)
                await asyncio.sleep(0.01)

    run(lambda cluster, _: asyncio.gather(*(loop(cluster, name) for name in "abc")))
    assert set(turns[:6]) == set("abc")


@pytest.mark.thorough
def test_the_costs_of_waiting_do_not_grow_with_the_waiters(monkeypatch):
    monkeypatch.setattr("stretto.lab.bench.waiters._JOBS", 10)
    monkeypatch.setattr("stretto.lab.bench.waiters._WARM_UP_S", 0.5)
    costs = measure(workers=20, waiters=30, watches=30)
    assert 3 <= costs.operations_per_job <= 10
    assert 3 <= costs.operations_per_job_own_clients <= 10
    assert 2 <= costs.operations_per_turn <= 10
    assert 2 <= costs.operations_per_turn_own_clients <= 10
    assert costs.open_files <= 20
