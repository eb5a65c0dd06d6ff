"""A client explains what cannot work, and mocks and copies of it keep working."""

import asyncio
import copy
import enum
import pickle
import subprocess
import sys
from unittest import mock

import pytest

import stretto
from stretto.batteries import Ids, Locks, NotLocked, Queues, hold, hold_async, take, take_async
from stretto.testing import local
from support.hosting import local_config

pytestmark = pytest.mark.filterwarnings("error::UserWarning")


class Shop(stretto.Service):
    LIMIT = 5
    Size = enum.Enum("Size", "SMALL")

    def __init__(self) -> None:
        self.stock = stretto.Cell[int](0)
        self.stock.value = 10

    @property
    def is_open(self) -> bool:
        return False

    @stretto.query
    def left(self) -> int:
        return self.stock.value


All = stretto.combine(Shop, Locks, Queues)
PROXIES = {
    "blocking": lambda: stretto.connect(All).service(All),
    "asyncio": lambda: stretto.connect_async(Shop).service(Shop),
    "local": lambda: local(Shop),
}


@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_proxy_returns_constants_and_logs_each_misuse_of_a_property_once(kind, caplog):
    shop = PROXIES[kind]()
    assert (shop.LIMIT, shop.Size, caplog.messages) == (5, Shop.Size, [])
    for _ in range(2):
        with mock.patch.object(shop, "is_open", True):
            assert shop.is_open is True
    assert [message.split()[-1] for message in caplog.messages] == ["@query", "@operation"]


@pytest.mark.parametrize("kind", PROXIES)
def test_each_proxy_logs_an_assignment_to_the_state_once(kind, caplog):
    for shop in (PROXIES[kind](), PROXIES[kind]()):
        caplog.clear()
        shop.stock = shop.stock = shop.is_open = shop.label = shop.value = 0
        with mock.patch.object(shop, "left", mock.Mock(return_value=7)):
            assert shop.left() == 7
        assert [message.split()[1].partition(".")[2] for message in caplog.messages] == ["stock", "is_open"]


@pytest.mark.parametrize("connect", [stretto.connect, stretto.connect_async])
def test_pickling_says_to_connect_in_the_other_process(connect):
    cluster = connect(Shop)
    for client in (cluster, cluster.service(Shop), cluster.service(Shop).left, cluster.within(1), cluster.stale(), Ids(cluster, "a")):
        with pytest.raises(TypeError, match="connect in the other process"):
            pickle.dumps(client)


def test_clients_can_be_copied():
    cluster = stretto.connect(Shop)
    assert copy.copy(cluster).call(Shop.left) == copy.copy(cluster.service(Shop)).left() == 10
    unopened = stretto.AsyncCluster.over(lambda: None)
    assert copy.deepcopy(unopened) is not unopened


def test_nested_hold_logs_once(caplog):
    with stretto.connect(Locks) as cluster, hold(cluster, "ledger"), hold(cluster, "other"):
        for _ in range(3):
            with pytest.raises(NotLocked), hold(cluster, "ledger", timeout=0.02):
                pass
    [message] = caplog.messages
    assert "a lock inside a block that holds it" in message
    assert "ledger" not in message
    assert "test_nested_hold_logs_once" in caplog.records[0].stack_info


@pytest.mark.parametrize("is_child", [True, False])
def test_waiting_task_logs_only_if_it_was_created_under_the_lock(caplog, is_child):
    async def main():
        cluster, is_held = stretto.connect_async(Locks), asyncio.Event()

        async def work():
            await is_held.wait()
            async with hold_async(cluster, "ledger") as lock:
                return lock.token

        task = None if is_child else asyncio.create_task(work())
        async with hold_async(cluster, "ledger") as first:
            task = task or asyncio.create_task(work())
            is_held.set()
            for _ in range(20):
                await asyncio.sleep(0)
        assert await task > first.token

    asyncio.run(main())
    assert sum("not reentrant" in message for message in caplog.messages) == is_child


@pytest.mark.parametrize("take_it", [hold, take])
def test_second_entry_says_to_call_again(take_it):
    cluster = stretto.connect(All)
    cluster.call(Queues.put_job, "a", b"")
    block = take_it(cluster, "a")
    with block, pytest.raises(RuntimeError, match=f"call {take_it.__name__} again"), block:
        pass


@pytest.mark.parametrize("take_it", [hold_async, take_async])
def test_second_async_entry_says_to_call_again(take_it):
    async def main():
        cluster = stretto.connect_async(All)
        await cluster.call(Queues.put_job, "a", b"")
        block = take_it(cluster, "a")
        for _ in range(2):
            async with block:
                pass

    with pytest.raises(RuntimeError, match=f"call {take_it.__name__} again"):
        asyncio.run(main())


@pytest.mark.processes
@pytest.mark.parametrize(
    "program",
    [
        "import eventlet; eventlet.monkey_patch(); stretto.connect('cluster.toml')",
        "from gevent import monkey; monkey.patch_all(); stretto.connect_async('cluster.toml')",
        "from gevent import monkey; monkey.patch_all(select=False); stretto.connect('cluster.toml')",
        "cluster = stretto.connect('cluster.toml')\nif os.fork(): os.wait()\n"
        "else: from gevent import monkey; monkey.patch_all(); cluster.execute(b'')",
    ],
    ids=["eventlet", "gevent and asyncio", "green threads only", "patched after a fork"],
)
def test_native_connection_under_monkey_patches_names_the_gateway(tmp_path, program):
    (tmp_path / "cluster.toml").write_text(local_config(1, protocol="adaptive").to_toml())
    done = subprocess.run(
        [sys.executable, "-c", f"import os, stretto\n{program}"], cwd=tmp_path, capture_output=True, text=True, timeout=60
    )
    assert "use the HTTP gateway" in done.stderr


@pytest.mark.processes
def test_work_async_refuses_green_threads():
    program = """
from gevent import monkey; monkey.patch_all()
import asyncio, stretto
from stretto.batteries import Queues, work_async
asyncio.run(work_async(stretto.connect_async(Queues), "q", print).__aenter__())
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert "work_async cannot renew leases under the monkey patches" in done.stderr


@pytest.mark.processes
def test_replica_refuses_a_service_that_applies_monkey_patches(tmp_path):
    (tmp_path / "green.py").write_text("import gevent.monkey; gevent.monkey.patch_all(); from stretto.apps.kv import KeyValueStore")
    (tmp_path / "cluster.toml").write_text(local_config(1, protocol="adaptive", service="green:KeyValueStore").to_toml())
    command = [sys.executable, "-m", "stretto", "replica", "--index=0"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.returncode == 2
    assert "importing green:KeyValueStore applies the monkey patches" in done.stderr
