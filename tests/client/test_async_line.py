"""The direct line for asyncio: calls that are alone, and everything that may come between them. Each increment counts once."""

from __future__ import annotations

import asyncio
import contextvars
import os
import resource
import signal
from contextlib import contextmanager

import pytest
from test_line import CALM, patient, with_keys  # noqa: F401, a fixture for all tests

import stretto
from hosting import local_config
from stretto.apps.kv import KeyValueStore
from stretto.core.errors import ClusterClosed, OutcomeUnknown


@pytest.fixture
def config(processes):
    config = local_config(3, protocol="adaptive", multicast=True, timeouts=CALM)
    processes(config)
    return config


def play(config, story):
    """Run `story(cluster, store)` with a session that is lent. No callback of the loop may raise."""
    errors = []

    async def main():
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        async with asyncio.timeout(120), stretto.connect_async(config, request_timeout_ms=60_000) as cluster:
            await lent(cluster)
            await story(cluster, cluster.service(KeyValueStore))

    asyncio.run(main())
    assert errors == []


@contextmanager
def without_files():
    """This process can open no file meanwhile."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


async def lent(cluster):
    while cluster._lender.line is None:
        await cluster.call(KeyValueStore.increment, b"warm")


async def begun(cluster, call):
    """A task whose call is open on the line: it is sent, and the loop has not looked for its answers."""
    loop, sock, is_sent = asyncio.get_running_loop(), cluster._host.host.sockets.datagrams, asyncio.Event()

    async def run():
        await lent(cluster)
        loop.remove_reader(sock)
        is_sent.set()
        return await call

    task = asyncio.create_task(run())
    await is_sent.wait()
    if cluster._lender.line is not None:
        cluster._lender._pause(sock)
    return task


@pytest.mark.thorough
@pytest.mark.parametrize(("protocol", "replicas", "has_keys"), [("adaptive", 3, False), ("adaptive", 3, True), ("speculative", 5, False)])
def test_calls_that_are_alone_bypass_the_node(processes, tmp_path, protocol, replicas, has_keys):
    config = local_config(replicas, protocol=protocol, multicast=True, timeouts=CALM)
    config = with_keys(config, tmp_path) if has_keys else config
    processes(config)

    async def story(cluster, store):
        lines, number = set(), 0
        while number < 30 or not any(one.completed and one.queries for one in lines - {None}):  # until `play` times out
            number += 1
            if number % 10 == 0:  # a busy machine ends loans
                await lent(cluster)
            lines.add(cluster._lender.line)
            assert await store.increment(b"n") == number
            assert int(await store.get(b"n")) == number
        await store.put(b"large", bytes(3_000))
        assert await store.get(b"large") == bytes(3_000)
        with pytest.raises(stretto.ApplicationError):
            await store.increment(b"large")
        warm = int(await store.get(b"warm"))
        assert cluster.metrics()["completed"] == warm + 2 * number + 4

    play(config, story)


def test_the_node_takes_over_an_open_call_when_others_begin(config):
    async def story(cluster, store):
        for rounds in range(2):
            first = await begun(cluster, store.increment(b"n"))
            results = await asyncio.gather(first, *(store.increment(b"n") for _ in range(3)))
            assert sorted(results) == [4 * rounds + number for number in (1, 2, 3, 4)]
        reading = await begun(cluster, store.get(b"n"))
        assert await store.increment(b"other") == 1
        assert await reading == b"8"

    play(config, story)


@pytest.mark.parametrize("calls_at_once", [False, True])
def test_a_cancelled_call_counts_once_and_gives_its_result_to_no_other(config, calls_at_once):
    async def story(cluster, store):
        task = await begun(cluster, store.increment(b"n", 10))
        task.cancel()
        while not calls_at_once and cluster._lender._call is not None:
            await asyncio.sleep(0.001)
        assert await store.increment(b"other") == 1
        assert task.cancelled()
        while cluster.metrics()["outstanding"]:
            await asyncio.sleep(0.001)
        assert await store.increment(b"n") == 11

    play(config, story)


def test_a_task_goes_on_as_itself_and_other_tasks_run(config):
    name = contextvars.ContextVar("name")

    async def story(cluster, store):
        own, ran = asyncio.current_task(), []
        name.set("mine")
        for number in range(5):
            await lent(cluster)
            asyncio.get_running_loop().call_soon(ran.append, number)
            await store.increment(b"n")
            assert (asyncio.current_task(), name.get(), ran[-1]) == (own, "mine", number)

    play(config, story)


def test_close_during_a_call_says_that_it_may_have_happened_and_frees_the_socket(config):
    async def story(cluster, store):
        task = await begun(cluster, store.increment(b"n"))
        sock = os.readlink(f"/proc/self/fd/{cluster._host.host.sockets.datagrams.fileno()}")
        await cluster.close()
        with pytest.raises(OutcomeUnknown, match="may have happened"):
            await task
        assert sock.removeprefix("socket:") not in " ".join(os.path.realpath(f"/proc/self/fd/{fd}") for fd in os.listdir("/proc/self/fd"))

    play(config, story)


def test_no_call_waits_for_ever_after_the_node_has_failed(config):
    def lack_memory(*_):
        raise MemoryError

    async def story(cluster, store):
        cluster._host.node._batching.note_results = lack_memory
        ends = await asyncio.gather(*(store.increment(b"n") for _ in range(8)), return_exceptions=True)
        assert any(isinstance(end, OutcomeUnknown) and "MemoryError" in str(end) for end in ends)
        with pytest.raises(ClusterClosed, match="MemoryError"):
            await store.increment(b"n")

    play(config, story)


@pytest.mark.thorough
@pytest.mark.parametrize("victim", [0, 2])
def test_a_call_outlives_a_follower_and_a_leader(processes, victim):
    config = local_config(3, protocol="adaptive", multicast=True)
    children = processes(config).children

    async def story(cluster, store):
        os.kill(children[victim].pid, signal.SIGKILL)
        children[victim].join()
        for number in range(1, 31):
            assert await store.increment(b"n") == number

    play(config, story)


def test_no_answer_is_lost_at_the_limit_of_open_files(processes):
    """A line needs a copy of the socket."""
    config = local_config(1, timeouts=CALM)
    processes(config)

    async def story(cluster, store):
        cluster._lender.recall()
        with without_files():
            async with asyncio.timeout(10):
                assert [await store.increment(b"n") for _ in range(200)] == list(range(1, 201))
        await lent(cluster)

    play(config, story)


def test_metrics_leave_an_open_call_on_the_line(config):
    """Another thread may ask for them at any step of the call."""

    async def story(cluster, store):
        await lent(cluster)
        while (call := cluster._lender.ask(b"", None, False)) is None:
            await store.get(b"n")
        line = cluster._lender.line
        assert (cluster.metrics()["outstanding"], cluster._lender.line) == (1, line)
        await call

    play(config, story)


def test_late_reads_refuse_another_loop(config):
    async def story(cluster, store):
        with pytest.raises(ClusterClosed, match="another event loop"):
            await asyncio.to_thread(asyncio.run, cluster.late().call(KeyValueStore.get, b"n"))

    play(config, story)
