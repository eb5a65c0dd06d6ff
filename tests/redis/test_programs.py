"""Unmodified programs use a cluster as their Redis, and the leader is killed while they work."""

import asyncio
import gc
import importlib
import itertools
import json
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.request import HTTPCookieProcessor, build_opener

import pytest
import tasks
from gateways import Server, config_of, serving

from stretto.runtime.net.ports import free_ports
from support.task_workers import COUNT, SQUARES, wait_for_port, working

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("redis programs")]


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A gateway of three replicas."""
    with (
        serving(config_of(3, multicast=True, protocol="adaptive"), tmp_path_factory.mktemp("redis")) as made,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("REDIS_PORT", str(made.port))
        importlib.reload(tasks)
        yield made


@pytest.fixture
def server(shared: Server) -> Iterator[Server]:
    """The same without any key, and with all replicas."""
    shared.revive()
    shared.client().flushall()
    yield shared
    gc.collect()  # results of celery ask the server once more when they are deleted


def check(server: Server, results: Callable[[], list[Any]]) -> None:
    """Kill the leader when some tasks are done. In the end, each was done once and has its result."""
    client = server.client()
    deadline = time.monotonic() + 60
    while client.llen(tasks.DONE) < COUNT // 6:
        assert time.monotonic() < deadline, "the worker does nothing"
        time.sleep(0.005)
    server.kill_leader()
    assert client.llen(tasks.DONE) < COUNT, "the leader was killed too late"
    assert results() == SQUARES
    assert sorted(map(int, client.lrange(tasks.DONE, 0, -1))) == list(range(COUNT))


@pytest.mark.thorough
def test_a_lock_is_never_held_twice(server: Server) -> None:
    held, overlaps, turns = threading.Lock(), [], 0

    def work() -> None:
        nonlocal turns
        client = server.client()
        for _ in range(20):
            with client.lock("lock", timeout=30, sleep=0.001):
                if not held.acquire(blocking=False):
                    overlaps.append(turns)
                turns += 1
                time.sleep(0.001)
                held.release()

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    while turns < 15:
        time.sleep(0.001)
    server.kill_leader()
    for thread in threads:
        thread.join()
    assert (overlaps, turns) == ([], 80)


@pytest.mark.release
@pytest.mark.thorough
def test_rq(server: Server) -> None:
    rq = pytest.importorskip("rq")
    queue = rq.Queue(connection=server.client())
    jobs = [queue.enqueue(tasks.square, number) for number in range(COUNT)]

    def results() -> list[Any]:
        deadline = time.monotonic() + 240
        while not all(job.get_status(refresh=True) == "finished" for job in reversed(jobs)):
            assert time.monotonic() < deadline, [job.get_status() for job in jobs]
            time.sleep(0.05)
        return [job.return_value() for job in jobs]

    with working("rq.cli", "worker", "--worker-class", "rq.SimpleWorker", "--quiet", "--url", tasks.URL + tasks.PATIENT):
        check(server, results)


@pytest.mark.release
@pytest.mark.thorough
def test_celery(server: Server) -> None:
    pytest.importorskip("celery")
    import celery_tasks
    from celery import chord

    with working("celery", "--app", "celery_tasks", "--quiet", "worker", "--pool", "solo", "--loglevel", "ERROR"):
        found = [celery_tasks.square.delay(number) for number in range(COUNT)]
        check(server, lambda: [result.get(timeout=60) for result in found])
        squares = [celery_tasks.square.s(number) for number in range(10)]
        assert chord(squares)(celery_tasks.total.s()).get(timeout=60) == sum(SQUARES[:10])


@pytest.mark.release
@pytest.mark.thorough
def test_huey(server: Server) -> None:
    pytest.importorskip("huey")
    import huey_tasks

    found = [huey_tasks.square(number) for number in range(COUNT)]
    with working("huey.bin.huey_consumer", "huey_tasks.huey", "--quiet"):
        check(server, lambda: [result.get(blocking=True, timeout=60) for result in found])


@pytest.mark.release
@pytest.mark.thorough
def test_dramatiq(server: Server) -> None:
    pytest.importorskip("dramatiq")
    import dramatiq_tasks

    found = [dramatiq_tasks.square.send(number) for number in range(COUNT)]
    with working("dramatiq", "dramatiq_tasks", "--processes", "1", "--threads", "2"):
        check(server, lambda: [message.get_result(block=True, timeout=60_000) for message in found])


@pytest.mark.release
@pytest.mark.thorough
@pytest.mark.filterwarnings("ignore::DeprecationWarning:arq")  # it calls redis-py in deprecated ways
def test_arq(server: Server) -> None:
    arq = pytest.importorskip("arq")
    import arq_tasks

    async def results() -> list[Any]:
        queue = await arq.create_pool(arq_tasks.settings)
        found = [arq.jobs.Job(str(number), queue) for number in range(COUNT)]
        return [await job.result(timeout=60, poll_delay=0.05) for job in found]

    async def enqueue() -> None:
        queue = await arq.create_pool(arq_tasks.settings)
        for number in range(COUNT):
            await queue.enqueue_job("square", number, _job_id=str(number))

    asyncio.run(enqueue())
    with working("arq", "arq_tasks.WorkerSettings"):
        check(server, lambda: asyncio.run(results()))


@pytest.mark.thorough
def test_limits(server: Server) -> None:
    """All clients together get what is allowed, and no more."""
    limits = pytest.importorskip("limits")
    allowed = limits.RateLimitItemPerHour(100)
    count, turns = 300, itertools.count()

    def ask(kind: type[Any]) -> int:
        limiter = kind(limits.storage.storage_from_string(tasks.URL))
        admitted = 0
        while next(turns) < 2 * count:
            admitted += limiter.hit(allowed, kind.__name__)
        return admitted

    kinds = (limits.strategies.FixedWindowRateLimiter, limits.strategies.MovingWindowRateLimiter)
    with ThreadPoolExecutor() as threads:
        asking = {kind: [threads.submit(ask, kind) for _ in range(3)] for kind in kinds}
        while next(turns) < count // 4:
            time.sleep(0.001)
        server.kill_leader()
        assert [sum(each.result() for each in asking[kind]) for kind in kinds] == [100, 100]


@pytest.mark.release
@pytest.mark.thorough
@pytest.mark.skipif(shutil.which("redis-benchmark") is None, reason="redis-benchmark is not installed: apt-get install redis-tools")
def test_the_programs_of_redis_itself(server: Server) -> None:
    benchmark = ["redis-benchmark", "-p", str(server.port), "-n", "20000", "-c", "20", "-P", "8", "-t", "set,get,lpush,lpop,zadd", "--csv"]
    cli = ["redis-cli", "-p", str(server.port), "-r", "1000", "INCR", "n"]
    with (
        subprocess.Popen(benchmark, stdout=subprocess.PIPE, text=True) as measuring,
        subprocess.Popen(cli, stdout=subprocess.PIPE) as counting,
    ):
        while int(server.client().get("n") or 0) < 100:
            time.sleep(0.005)
        server.kill_leader()
        rows = measuring.communicate(timeout=120)[0].splitlines()
        numbers = counting.communicate(timeout=120)[0].split()
    assert (measuring.returncode, [row.split(",")[0] for row in rows[1:]]) == (
        0,
        [f'"{name}"' for name in ("SET", "GET", "LPUSH", "LPOP", "ZADD")],
    )
    assert [int(number) for number in numbers] == list(range(1, 1_001))


@pytest.mark.release
@pytest.mark.thorough
def test_a_project_of_django_with_celery(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    """The project's only setting for the cluster is the URL."""
    for package in ("django", "django_redis", "celery"):
        pytest.importorskip(package)
    monkeypatch.setenv("REDIS_URL", tasks.URL)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "shop.settings")
    [port] = free_ports("127.0.0.1", 1)
    browser = build_opener(HTTPCookieProcessor())

    def visit(page: str) -> dict[str, Any]:
        with browser.open(f"http://127.0.0.1:{port}/{page}", timeout=60) as answer:
            found: dict[str, Any] = json.load(answer)
            return found

    with (
        working("django", "runserver", "--noreload", f"127.0.0.1:{port}"),
        working("celery", "--app", "shop", "--quiet", "worker", "--pool", "solo", "--loglevel", "ERROR"),
    ):
        wait_for_port(port)
        orders = []
        for number in range(COUNT):
            orders.append(visit("order"))
            if number == COUNT // 3:
                server.kill_leader()
        assert [order["number"] for order in orders] == list(range(1, COUNT + 1)), "the session has forgotten something"
        for order in orders:
            assert visit(f"packed/{order['number']}/{order['task']}") == {"result": f"order {order['number']} is packed", "times": 1}
