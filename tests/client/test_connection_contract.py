"""What programs may rely on, whatever the kind of connection. All tests of a kind share one cluster, and use their own names in it."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, closing, contextmanager
from queue import SimpleQueue
from threading import Event

import pytest
from contract_services import Accounts, Bank, Overdrawn

import stretto
from stretto.batteries import (
    Locks,
    NoJob,
    NotLocked,
    Queues,
    Records,
    hold,
    hold_async,
    take,
    take_async,
    watch,
    watch_async,
    work,
    work_async,
)
from stretto.client.subscription import BEHIND, FIRST, SUBSCRIBED, Interest
from stretto.testing import EmbeddedCluster
from support.hosting import Processes, local_config, patient
from support.http_gateways import running_gateway

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("connection contract")]

TIMEOUT_S = 60


@contextmanager
def embedded(folder):
    yield EmbeddedCluster(Bank)


@contextmanager
def native(folder):
    config = patient(local_config(3, protocol="adaptive", service="contract_services:Bank"))
    replicas = Processes(config, folder)
    try:
        yield config
    finally:
        replicas.end()


@contextmanager
def http(folder):
    with native(folder) as config, running_gateway(config, folder) as gateway:
        yield gateway.url


@contextmanager
def seeded(folder):
    with native(folder) as config:
        yield f"stretto://{config.replicas[0].host}:{config.replicas[0].port}/{config.name}"


KINDS = [embedded, native, pytest.param(seeded, marks=pytest.mark.thorough), http]
"""Each runs a cluster of `Bank`, and yields the argument of `connect`."""


@pytest.fixture(scope="module", params=KINDS)
def target(request, tmp_path_factory):
    with request.param(tmp_path_factory.mktemp("contract")) as target:
        yield target


@pytest.fixture
def cluster(target):
    with stretto.connect(target) as cluster:
        yield cluster


@pytest.fixture
def name(request):
    return request.node.name


def run_async(target, program):
    async def main():
        async with asyncio.timeout(TIMEOUT_S), stretto.connect_async(target) as cluster:
            await program(cluster)

    asyncio.run(main())


def test_calls_return_results(cluster, name):
    assert cluster.call(Accounts.add, name) == 1
    assert cluster.service(Accounts).add(name, amount=2) == 3
    assert cluster.within(60_000).call(Accounts.balance, name) == 3
    assert cluster.metrics()["completed"] == 3


@pytest.mark.parametrize(
    ("method", "argument", "error"),
    [
        (Accounts.add, -1, Overdrawn),
        (Accounts.add, "one", TypeError),
        (Accounts.add_and_pad, -1, stretto.OperationFailed),
        (Accounts.add_and_pad, 2_000_000, stretto.ResultTooLarge),
        (Accounts.add_each, [1] * 70_000, stretto.RequestTooLarge),
    ],
)
def test_failed_call_changes_and_publishes_nothing(cluster, name, method, argument, error):
    with cluster.subscribe(name) as events:
        with pytest.raises(error):
            cluster.call(method, name, argument)
        assert cluster.call(Accounts.add, name, 5) == 5
        assert events.wait(TIMEOUT_S).value == 5


def test_pipeline_keeps_its_order_past_failures(cluster, name):
    pipeline = cluster.pipeline()
    for amount in (1, -5, 2):
        pipeline.call(Accounts.add, name, amount)
    first, failure, last = pipeline.run()
    assert (first, type(failure), last) == (1, Overdrawn, 3)
    assert pipeline.run() == []


def test_futures_carry_results_and_errors(cluster, name):
    assert isinstance(cluster.start(Accounts.add, name, -1).exception(TIMEOUT_S), Overdrawn)
    called, future = Event(), cluster.start(Accounts.add, name)
    future.add_done_callback(lambda _: called.set())
    assert called.wait(TIMEOUT_S)
    assert future.result() == 1


def test_call_pinned_to_another_cluster_tag_does_not_happen(cluster, name):
    cluster.call(Accounts.add, name)
    with pytest.raises(stretto.ClusterReset):
        cluster.in_life(cluster.life ^ 1).call(Accounts.add, name)
    assert cluster.resets == 1
    assert cluster.in_life(cluster.life).call(Accounts.add, name) == 2


def test_events_are_filtered_ordered_and_resumable(cluster, name):
    with cluster.subscribe(name) as events:
        cluster.call(Accounts.add_each, name, [1, 1])
        cluster.call(Accounts.add, "another topic")
        cluster.call(Accounts.add, name)
        seen = [events.wait(TIMEOUT_S) for _ in range(3)]
    assert [(event.value, event.number) for event in seen] == [(1, 0), (2, 1), (3, 0)]
    assert list(events) == []
    with cluster.subscribe(name, after=seen[0]) as events:
        assert events.wait(TIMEOUT_S) == seen[1]
    with cluster.subscribe(name, after=seen[0].position) as events:
        assert events.wait(TIMEOUT_S) == seen[2]
    with pytest.raises(stretto.ClusterReset), cluster.subscribe(name, after=seen[0]._replace(life=b"x" * 16)) as events:
        events.wait(TIMEOUT_S)


def test_close_ends_calls_and_subscriptions(cluster, name):
    events = cluster.subscribe(name)
    cluster.close()
    for use in (lambda: events.wait(TIMEOUT_S), lambda: cluster.call(Accounts.add, name), cluster.subscribe):
        with pytest.raises(stretto.ClusterClosed):
            use()


def test_next_waiter_gets_events_when_the_first_leaves(cluster, name):
    first = cluster.wakeups(Interest(name, name, time.monotonic_ns()))
    assert [first.wait(TIMEOUT_S), first.wait(TIMEOUT_S)] == [FIRST, SUBSCRIBED]
    with cluster.wakeups(Interest(name, name, time.monotonic_ns())) as second:
        assert second.wait(TIMEOUT_S) is BEHIND
        first.close()
        assert second.wait(TIMEOUT_S) is FIRST
        assert second.wait(TIMEOUT_S) is SUBSCRIBED
        cluster.call(Accounts.add, name)
        assert second.wait(TIMEOUT_S).value == 1


def test_lock_excludes_other_threads(cluster, name):
    def double(_):
        with hold(cluster, name, ttl=600, timeout=TIMEOUT_S):
            balance = cluster.call(Accounts.balance, name)
            time.sleep(0.001)
            cluster.call(Accounts.add, name, balance)

    cluster.call(Accounts.add, name)
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(double, range(8)))
    assert cluster.call(Accounts.balance, name) == 2**8
    with hold(cluster, name, ttl=600), pytest.raises(NotLocked), hold(cluster, name, timeout=0):
        pass


def test_abandoned_lease_expires(cluster, name):
    token, _ = cluster.call(Locks.acquire_lock, name, 100)
    with hold(cluster, name, ttl=600, timeout=TIMEOUT_S) as lock:
        assert lock.token > token


def test_failed_job_is_retried(cluster, name):
    cluster.call(Queues.put_job, name, b"job")
    with pytest.raises(OSError, match="failed"), take(cluster, name, retry=0.01):
        raise OSError("failed")
    with take(cluster, name, timeout=TIMEOUT_S) as job:
        assert (job.value, job.attempt) == (b"job", 2)
    with pytest.raises(NoJob), take(cluster, name, timeout=0):
        pass


def test_worker_does_the_jobs_of_a_queue_and_of_its_dead_queue(cluster, name):
    done = SimpleQueue()
    with work(cluster, name, done.put, limit=2):
        numbers = {cluster.call(Queues.put_job, queue, b"") for queue in (name, name, f"{name}/dead")}
        assert {done.get(timeout=TIMEOUT_S).number for _ in numbers} == numbers


def test_async_worker_does_the_jobs_of_a_queue_and_of_its_dead_queue(target, name):
    async def program(cluster):
        done = asyncio.Queue()
        async with work_async(cluster, name, done.put):
            numbers = {await cluster.call(Queues.put_job, queue, b"") for queue in (name, name, f"{name}/dead")}
            assert {(await done.get()).number for _ in numbers} == numbers

    run_async(target, program)


def test_watch_yields_each_change(cluster, name):
    with closing(watch(cluster, Locks.lock_holders, name)) as holders:
        assert next(holders) == []
        with hold(cluster, name, ttl=600, value="Ada"):
            assert [holder.value for holder in next(holders)] == ["Ada"]
        assert next(holders) == []


def test_watch_of_a_prefix_yields_each_change(cluster, name):
    records = cluster.service(Records)
    with closing(watch(cluster, Records.list_records, f"{name}/")) as listings:
        assert next(listings) == []
        records.write_record(name, b"outside")
        records.write_record(f"{name}/a", b"inside")  # before the watch has subscribed
        assert [record.value for _, record in next(listings)] == [b"inside"]
        records.delete_record(f"{name}/a")
        assert next(listings) == []


def test_async_watch_of_a_prefix_yields_each_change(target, name):
    async def program(cluster):
        async with aclosing(watch_async(cluster, Records.list_records, name)) as listings:
            for count in range(3):
                assert len(await anext(listings)) == count
                await cluster.call(Records.write_record, f"{name}/{count}", b"")

    run_async(target, program)


def test_async_calls_and_events(target, name):
    async def program(cluster):
        accounts = cluster.service(Accounts)
        async with cluster.subscribe(name) as events:
            with pytest.raises(Overdrawn, match="by 1"):
                await accounts.add(name, -1)
            assert sorted(await asyncio.gather(*(accounts.add(name) for _ in range(3)))) == [1, 2, 3]
            assert [(await anext(events)).value for _ in range(3)] == [1, 2, 3]
            await cluster.close()
            assert await anext(events, None) is None
        with pytest.raises(stretto.ClusterClosed):
            await accounts.add(name)

    run_async(target, program)


def test_lock_excludes_other_tasks(target, name):
    async def double(cluster):
        async with hold_async(cluster, name, ttl=600):
            await cluster.call(Accounts.add, name, await cluster.call(Accounts.balance, name))

    async def program(cluster):
        await cluster.call(Accounts.add, name)
        await asyncio.gather(*(double(cluster) for _ in range(5)))
        assert await cluster.call(Accounts.balance, name) == 2**5

    run_async(target, program)


def test_blocking_client_wakes_tasks(target, cluster, name):
    async def work(worker):
        async with take_async(worker, name) as job:
            return job.value

    async def program(worker):
        value, _ = await asyncio.gather(work(worker), asyncio.to_thread(cluster.call, Queues.put_job, name, b"job"))
        assert value == b"job"
        async with aclosing(watch_async(worker, Locks.lock_holders, name)) as changes:
            assert await anext(changes) == []
            holders, (token, _) = await asyncio.gather(anext(changes), asyncio.to_thread(cluster.call, Locks.acquire_lock, name, 600_000))
            assert holders[0].token == token

    run_async(target, program)


def test_async_handle_outlives_its_event_loop(target, name):
    cluster = stretto.connect_async(target)
    assert [asyncio.run(cluster.call(Accounts.add, name)) for _ in range(2)] == [1, 2]
    asyncio.run(cluster.close())
