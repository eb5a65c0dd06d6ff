"""`work` and `work_async` on an embedded cluster."""

import asyncio
import sys
import threading
import time
from collections import Counter
from contextlib import AsyncExitStack, contextmanager
from functools import partial

import pytest

import stretto
from stretto.batteries import Job, NoJob, Queues, work, work_async, workers
from stretto.core.errors import ClusterReset, RequestTimeout
from stretto.testing import EmbeddedCluster

TIMEOUT_S = 30


class Counting(Queues):
    def __init__(self) -> None:
        super().__init__()
        self.takes = stretto.Cell[int](0)

    @stretto.operation
    def take_job(self, queue: str, lease_ms: int) -> Job | int:
        self.takes.value += 1
        return super().take_job(queue, lease_ms)

    @stretto.query
    def count_takes(self) -> int:
        return self.takes.value

    @stretto.query
    def count_all(self) -> int:
        return len(self.jobs_ready) + len(self.jobs_later)


@pytest.fixture
def embedded():
    return EmbeddedCluster(Counting, check_determinism=False)


@pytest.fixture
def client(embedded):
    with stretto.connect(embedded) as client:
        yield client


@contextmanager
def with_threads(embedded, handler, **options):
    with stretto.connect(embedded) as cluster, work(cluster, "q", handler, **options):
        yield


@contextmanager
def with_tasks(embedded, handler, **options):
    """Run `work_async` in another thread, with a blocking handler."""
    ends = threading.Event()

    async def main():
        async with stretto.connect_async(embedded) as cluster, work_async(cluster, "q", partial(asyncio.to_thread, handler), **options):
            await asyncio.to_thread(ends.wait)

    thread = threading.Thread(target=asyncio.run, args=(main(),))
    thread.start()
    try:
        yield
    finally:
        ends.set()
        thread.join()


@pytest.fixture(params=[with_threads, with_tasks])
def worker(request, embedded):
    return lambda handler, **options: request.param(embedded, handler, **options)


def until(condition, step=lambda: None):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline
        step()
        time.sleep(0.001)


def put(client, *queues):
    for queue in queues:
        client.call(Queues.put_job, queue, b"")


def run(embedded, program):
    async def main():
        async with asyncio.timeout(TIMEOUT_S), stretto.connect_async(embedded) as cluster:
            await program(cluster)

    asyncio.run(main())


@pytest.mark.parametrize("error", [OSError, NoJob, stretto.ClusterClosed])
def test_a_failing_job_is_logged_and_repeated_beyond_its_dead_queue(embedded, client, worker, caplog, error):
    queues = []

    def handler(job):
        queues.append(job.queue)
        if len(queues) < 15:
            raise error("the bank is down")

    put(client, "q")
    with worker(handler):
        for attempt in range(1, 15):
            until(lambda attempt=attempt: f"attempt {attempt} of job 1" in caplog.text)
            embedded.advance(0 if attempt == 10 else 60)  # the dead queue gets the job without a pause
        until(lambda: len(queues) == 15)
    assert queues == ["q"] * 10 + ["q/dead"] * 5
    assert client.call(Counting.count_all) == 0
    assert "attempt 1 of job 1 of the queue 'q' failed, will retry" in caplog.messages
    assert "the bank is down" in caplog.text


def test_handlers_run_concurrently_up_to_the_limit_and_no_further_job_is_taken(client, worker):
    running, proceeds = [], threading.Event()
    put(client, *["q/dead"] * 5)
    with worker(lambda job: (running.append(job.queue), proceeds.wait(TIMEOUT_S)), limit=4):
        until(lambda: len(running) == 2)
        put(client, *["q"] * 5)
        until(lambda: len(running) == 4)
        time.sleep(0.02)
        seen = Counter(running), client.call(Queues.count_jobs, "q"), client.call(Queues.count_jobs, "q/dead")
        proceeds.set()
        until(lambda: not client.call(Counting.count_all))
    assert seen == ({"q": 2, "q/dead": 2}, 3, 3)
    assert len(running) == 10


@pytest.mark.parametrize(("busy", "other"), [("q", "q/dead"), ("q/dead", "q")])
def test_a_queue_that_is_never_empty_does_not_starve_the_other(client, worker, busy, other):
    queues = set()

    def handler(job):
        queues.add(job.queue)
        put(client, busy)

    put(client, busy)
    with worker(handler, limit=1):
        until(lambda: queues)
        put(client, other)
        until(lambda: other in queues)


@pytest.mark.thorough
def test_a_full_worker_lets_another_wait_for_jobs(client, worker, monkeypatch):
    monkeypatch.setattr("stretto.batteries.waiting._FALLBACK_S", 3_600)
    first, second, proceeds = [], [], threading.Event()
    put(client, "q/dead")
    with worker(lambda job: (first.append(job), proceeds.wait(2 * TIMEOUT_S)), limit=1):
        until(lambda: first)
        with worker(second.append):
            time.sleep(0.3)
            put(client, "q")
            until(lambda: second)
        proceeds.set()


def test_an_idle_worker_has_one_waiter_for_each_queue(client, worker, monkeypatch):
    monkeypatch.setattr(workers, "_POLL_S", 3_600)
    with worker(print, limit=16):
        until(lambda: client.call(Counting.count_takes) >= 2)
        time.sleep(0.05)
    assert client.call(Counting.count_takes) <= 4  # before and after each subscription


def test_the_end_of_the_block_waits_for_handlers_and_starts_no_more(client, worker):
    begun = []
    put(client, *["q"] * 100)
    with worker(lambda job: (begun.append(job), time.sleep(0.05)), limit=1):
        until(lambda: begun)
    assert 0 < client.call(Counting.count_all) == 100 - len(begun)
    assert not any(thread.name == "stretto worker" for thread in threading.enumerate())


@pytest.mark.parametrize("error", [ClusterReset, RequestTimeout, stretto.NotPermitted])
def test_a_worker_outlasts_failures_of_take(client, worker, monkeypatch, caplog, error):
    def failing_twice(take):
        def failing(*arguments, **named):
            if failures:
                raise failures.pop()
            return take(*arguments, **named)

        return failing

    failures = [error("no take"), error("no take")]
    monkeypatch.setattr(workers, "_POLL_S", 0.01)
    monkeypatch.setattr("stretto.batteries.waiting._RETRY_S", 0.01)
    for name in ("take", "take_async"):
        monkeypatch.setattr(workers, name, failing_twice(getattr(workers, name)))
    put(client, "q", "q/dead")
    with worker(lambda job: None):
        until(lambda: not client.call(Counting.count_all))
    assert "no take" in caplog.text


def test_closing_the_client_stops_the_threads(client):
    with work(client, "q", print, limit=4):
        client.close()
        until(lambda: not any(thread.name == "stretto worker" for thread in threading.enumerate()))


def test_closing_the_client_stops_the_tasks(embedded):
    async def program(cluster):
        async with work_async(cluster, "q", print):
            await asyncio.sleep(0.01)
            await cluster.close()
            await asyncio.wait([task for task in asyncio.all_tasks() if task.get_name() == "stretto worker"])

    run(embedded, program)


async def send(job):
    pass


def generate(job):
    yield


@pytest.mark.parametrize(
    ("handler", "text"), [(lambda job: send(job), "use work_async"), (generate, "generator"), (lambda job: sys.exit(3), "SystemExit")]
)
def test_a_thread_finishes_no_job_whose_handler_did_not_run_to_its_end(embedded, client, caplog, handler, text):
    put(client, "q")
    with work(client, "q", handler):
        until(lambda: "attempt 2 of job 1" in caplog.text, lambda: embedded.advance(1))
    assert text in caplog.text
    assert client.call(Counting.count_all) == 1


@pytest.mark.thorough
def test_a_thread_that_exceeds_its_timeout_loses_its_job_and_does_not_keep_the_block(client, monkeypatch, caplog):
    monkeypatch.setattr(workers, "_LEASE_S", 0.5)
    attempts, proceeds = [], threading.Event()
    put(client, "q")
    with work(client, "q", lambda job: (attempts.append(job.attempt), proceeds.wait(2 * TIMEOUT_S)), limit=2, timeout=0.01):
        until(lambda: len(attempts) == 2)
    proceeds.set()
    assert "a handler still runs" in caplog.text
    until(lambda: not any(thread.name == "stretto worker" for thread in threading.enumerate()))


async def hang():
    await asyncio.Event().wait()


async def cancel_itself():
    asyncio.current_task().cancel()
    await hang()


@pytest.mark.parametrize(("failure", "text"), [(hang, "TimeoutError"), (cancel_itself, "CancelledError"), (print, "TypeError")])
def test_a_task_repeats_a_handler_that_did_not_run_to_its_end(embedded, client, caplog, failure, text):
    async def program(cluster):
        async with work_async(
            cluster, "q", lambda job: failure() if job.attempt == 1 else send(job), limit=1, timeout=0.01 if failure is hang else 30
        ):
            while client.call(Counting.count_all):
                await asyncio.sleep(0.001)
                embedded.advance(0.2)

    put(client, "q")
    run(embedded, program)
    assert text in caplog.text


def test_a_worker_that_a_finished_task_began_outlasts_a_failed_task_group_and_a_timeout(embedded, client):
    """An async fixture enters the block so. Before Python 3.13, a failed task group leaves a cancellation request in its task."""
    attempts = []

    async def fail():
        raise OSError

    async def handler(job):
        attempts.append(job.attempt)
        if job.attempt == 1:
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
        await hang()

    async def program(cluster):
        async with AsyncExitStack() as stack:
            await asyncio.create_task(stack.enter_async_context(work_async(cluster, "q", handler, limit=1, timeout=0.01)))
            while len(attempts) < 3:
                await asyncio.sleep(0.001)
                embedded.advance(0.2)

    put(client, "q")
    run(embedded, program)


def test_a_shutdown_of_all_tasks_stops_a_worker_whose_block_is_never_left(embedded, client):
    begun = asyncio.Event()
    block = work_async(stretto.connect_async(embedded), "q", lambda job: begun.set() or hang())

    async def main():
        await block.__aenter__()
        await begun.wait()

    put(client, "q")
    asyncio.run(main())
    embedded.advance(1.5)
    assert client.call(Queues.take_job, "q", 1_000).attempt == 2


@pytest.mark.parametrize("is_at_its_end", [False, True])
def test_a_cancelled_block_cancels_its_handlers_and_returns_their_jobs(embedded, client, caplog, is_at_its_end):
    async def program(cluster):
        begun = asyncio.Event()

        async def serve():
            async with work_async(cluster, "q", lambda job: begun.set() or hang()):
                await (begun.wait() if is_at_its_end else hang())

        serving = asyncio.create_task(serve())
        await begun.wait()
        await asyncio.sleep(0.01)
        serving.cancel()
        await asyncio.wait([serving])
        assert serving.cancelled()

    put(client, "q")
    run(embedded, program)
    embedded.advance(1.5)
    assert client.call(Queues.take_job, "q", 1_000).attempt == 2
    assert not caplog.messages


@pytest.mark.parametrize(
    ("arguments", "error", "text"),
    [
        ({"limit": 0}, ValueError, "limit=0"),
        ({"limit": 1.5}, ValueError, "integer"),
        ({"timeout": None}, ValueError, "timeout=None"),
        ({"timeout": float("nan")}, ValueError, "finite"),
        ({"queue": "q/dead"}, ValueError, "name 'q'"),
        ({"handler": None}, TypeError, "takes a job"),
        ({"handler": send}, TypeError, "use work_async"),
        ({"cluster": stretto.connect_async(Queues)}, TypeError, "needs a cluster from connect;"),
    ],
)
def test_wrong_arguments_are_refused(client, arguments, error, text):
    with pytest.raises(error, match=text), work(**{"cluster": client, "queue": "q", "handler": print, **arguments}):
        pass


def test_work_async_refuses_a_blocking_client(client):
    with pytest.raises(TypeError, match="connect_async"):
        asyncio.run(work_async(client, "q", send).__aenter__())
