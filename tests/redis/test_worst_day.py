"""Programs work on while a backup is made, the gateway is killed and started again, and the leader is killed and started again.

A program that loses its connection does not know what has become of its last command. What it does then is its own matter, so each test
asks what that program does with a real Redis. To see that, run the tests on one that writes each command to its disk and is killed:

    WORST_DAY_OF=redis pytest --thorough tests/redis/test_worst_day.py
"""

import importlib
import json
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import oracle
import pytest
import tasks
from gateways import config_of, serving

import redis
from stretto.runtime.net.ports import free_ports
from support.forks import forked
from support.task_workers import COUNT, SQUARES, wait_for_port, working
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("redis programs"), pytest.mark.thorough]

NODE, RUBY = Path(__file__).with_name("node"), Path(__file__).with_name("ruby")
needs_node = pytest.mark.skipif(
    shutil.which("node") is None or not (NODE / "node_modules").exists(),
    reason="the programs of Node are not installed: npm install --prefix tests/redis/node",
)
IN_FLIGHT = 8
"""The maximum number of commands of these programs that are on their way at one moment."""
LAST = COUNT
"""The number of a job that is added after the outage. When it is done, the queue has handed out all others."""


class Day:
    """Where programs connect. `go_wrong()` causes the outage, and returns when clients are served again."""

    def __init__(self, port, go_wrong):
        self.port, self.go_wrong = port, go_wrong

    def client(self, database=0):
        return redis.Redis("127.0.0.1", self.port, database, socket_timeout=60, socket_connect_timeout=60)

    def done(self):
        return [int(number) for number in self.client().lrange(tasks.DONE, 0, -1)]

    def go_wrong_during_work(self):
        wait_for(lambda: len(self.done()) >= COUNT // 6, "some jobs are done")
        self.go_wrong()


def day_of_a_cluster(folder, stack):
    server = stack.enter_context(serving(config_of(3, multicast=True, protocol="adaptive"), folder))
    config = ["--config", str(folder / "cluster.toml")]

    def go_wrong():
        backup = stack.enter_context(ended(forked(["backup", "make", str(folder / "backup"), *config])))
        server.process.kill()
        server.process.wait(60)
        arguments = ["redis", *config, "--listen", f"127.0.0.1:{server.port}"]
        gateway = stack.enter_context(ended(forked(arguments, stdout=subprocess.PIPE, text=True)))
        server.kill_leader()
        server.revive()
        assert gateway.stdout.readline()
        assert backup.wait(120) == 0
        assert (folder / "backup").stat().st_size > 0

    return Day(server.port, go_wrong)


def day_of_a_real_redis(folder, stack):
    durable = ("--appendonly", "yes", "--appendfsync", "always")
    first = oracle.Server(folder, *durable)
    stack.callback(first.close)

    def go_wrong():
        day.client().bgsave()
        first.kill()
        stack.callback(oracle.Server(folder, *durable, port=first.port).close)

    day = Day(first.port, go_wrong)
    return day


@pytest.fixture
def day(tmp_path, monkeypatch):
    with ExitStack() as stack:
        made = (day_of_a_real_redis if os.environ.get("WORST_DAY_OF") == "redis" else day_of_a_cluster)(tmp_path, stack)
        monkeypatch.setenv("REDIS_PORT", str(made.port))
        importlib.reload(tasks)
        monkeypatch.setenv("REDIS_URL", tasks.URL)
        yield made


@contextmanager
def ended(process):
    """A process that is killed at the end of the block."""
    with process:
        try:
            yield process
        finally:
            process.kill()


def check(done, *, kept=(), may_lose=0):
    """Every job is done or `kept` for later, but for `may_lose` of them, and few were done twice."""
    assert len(set(range(COUNT)) - set(done) - set(kept)) <= may_lose
    assert len(kept) <= IN_FLIGHT
    assert len(done) - len(set(done)) <= IN_FLIGHT


@pytest.mark.release
def test_celery(day):
    """A worker takes a job by BRPOP and then notes it in `unacked`: a break between the two loses it. What is noted is handed out again
    after `visibility_timeout`, an hour."""
    celery = pytest.importorskip("celery")
    with (
        celery.Celery(broker=f"{tasks.URL}/1", set_as_current=False) as app,
        working("celery", "--app", "celery_tasks", "--quiet", "worker", "--pool", "solo", "--loglevel", "FATAL"),
    ):
        numbers = {app.send_task("square", (number,)).id: number for number in range(COUNT)}
        day.go_wrong_during_work()
        app.send_task("square", (LAST,))
        wait_for(lambda: LAST in day.done(), "the worker works again")
        noted = [json.loads(message)[0]["headers"]["id"] for message in day.client(1).hvals("unacked")]
        check(day.done(), kept=[numbers[task] for task in noted if task in numbers], may_lose=1)


@pytest.mark.release
def test_rq(day):
    """A worker ends if its connection breaks during a job, so it needs a supervisor. The job stays in a registry, from which the workers
    take it after some minutes."""
    rq = pytest.importorskip("rq")
    queue = rq.Queue(connection=day.client())
    numbers = {queue.enqueue(tasks.square, number).id: number for number in range(COUNT)}
    command = ("rq.cli", "worker", "--worker-class", "rq.SimpleWorker", "--quiet", "--url", tasks.URL + tasks.PATIENT)
    with ExitStack() as workers:
        worker = workers.enter_context(working(*command))
        day.go_wrong_during_work()
        last = queue.enqueue(tasks.square, LAST)

        def supervise():
            nonlocal worker
            if worker.poll() is not None:
                worker = workers.enter_context(working(*command))
            return last.is_finished

        wait_for(supervise, "a worker works again")
    registries = (queue.started_job_registry, queue.intermediate_queue, queue.failed_job_registry)
    check(day.done(), kept=[numbers[job] for registry in registries for job in registry.get_job_ids()])


@pytest.mark.release
@pytest.mark.skipif(shutil.which("sidekiq") is None, reason="Sidekiq is not installed: apt-get install ruby-sidekiq")
def test_sidekiq(day):
    """A worker takes a job by BRPOP, so a break loses the one that is on its way. The last job is scheduled, which needs a script."""
    subprocess.run(["ruby", "jobs.rb", "0", str(COUNT - 1)], cwd=RUBY, check=True, timeout=120)
    with ended(subprocess.Popen(["sidekiq", "--require", "./jobs.rb", "--concurrency", "1"], cwd=RUBY)):
        day.go_wrong_during_work()
        subprocess.run(["ruby", "jobs.rb", str(LAST), str(LAST), "1"], cwd=RUBY, check=True, timeout=120)
        wait_for(lambda: LAST in day.done(), "the worker works again")
    check(day.done(), may_lose=1)


@pytest.mark.release
def test_django(day, monkeypatch):
    """The session, which django-redis keeps, forgets no order that was acknowledged, and Celery has its task.

    During the outage a page fails, or has a new session, since Django takes a session that it
    cannot read for a missing one. This browser keeps its first.
    """
    for package in ("django", "django_redis", "celery"):
        pytest.importorskip(package)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "shop.settings")
    [port] = free_ports("127.0.0.1", 1)
    headers, orders = {}, []

    def order(count):
        def is_enough():
            with suppress(HTTPError), urlopen(Request(f"http://127.0.0.1:{port}/order", headers=headers), timeout=60) as answer:
                session = answer.headers["Set-Cookie"].partition(";")[0]
                if headers.setdefault("Cookie", session) == session:
                    orders.append(json.load(answer))
            return len(orders) >= count

        wait_for(is_enough, "orders are taken")

    with working("django", "runserver", "--noreload", f"127.0.0.1:{port}"), ThreadPoolExecutor() as threads:
        wait_for_port(port)
        order(COUNT // 6)
        ordering = threads.submit(order, COUNT // 2)
        day.go_wrong()
        ordering.result()
        order(COUNT // 2 + 1)
    numbers = [order["number"] for order in orders]
    assert numbers == sorted(set(numbers))
    queued = {json.loads(message)["headers"]["id"] for message in day.client(2).lrange("celery", 0, -1)}
    assert {order["task"] for order in orders} <= queued


@contextmanager
def node(program, *arguments):
    """A program of Node, whose lines are read. It has two minutes."""
    command = ["timeout", "120", "node", program, *map(str, arguments)]
    with subprocess.Popen(command, cwd=NODE, stdout=subprocess.PIPE, text=True, env=os.environ | {"NODE_ENV": "production"}) as process:
        try:
            yield process.stdout
        finally:
            process.terminate()


@pytest.mark.release
@needs_node
def test_bullmq(day):
    with node("jobs.js", day.port, COUNT) as lines:
        done = [next(lines) for _ in range(COUNT // 6)]
        day.go_wrong()
        *done, results = *done, *lines
    check([int(line.split()[1]) for line in done])
    assert json.loads(results.removeprefix("results ")) == SQUARES


@needs_node
@pytest.mark.parametrize("adapter", ["plain", "sharded"])
def test_socket_io(day, adapter):
    with node("messages.js", day.port, COUNT, adapter) as lines:
        got = [next(lines) for _ in range(COUNT // 6)]
        day.go_wrong()
        got += lines
    assert sorted(got[:-1]) == sorted(f"got {number}\n" for number in range(COUNT))
    assert got[-1] == "all\n"
