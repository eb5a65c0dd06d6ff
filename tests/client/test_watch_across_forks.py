"""Watches in a program that forks, and the class `Flags` of the manual."""

import multiprocessing
import re
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

import stretto
from stretto.testing import EmbeddedCluster
from support.configurations import with_keys
from support.forks import BESIDE_THREADS
from support.hosting import local_config, patient
from support.waiting import wait_for

PAGE = Path(__file__).parents[2] / "docs/how-to/events.md"

FIRST_WATCHES = """
import asyncio, sys, stretto
from stretto.batteries import Counters

async def main():
    with stretto.connect(sys.argv[1]) as blocking:
        async with stretto.connect_async(sys.argv[1]) as cluster:
            await cluster.call(Counters.add_to_counter, "a")
            before = set(sys.modules)
            values, awaited = blocking.watch(Counters.read_counter, "a"), cluster.watch(Counters.read_counter, "a")
            for _ in range(2):
                assert next(values) == await anext(awaited)
                blocking.call(Counters.add_to_counter, "a")
            print(*(name for name in set(sys.modules) - before if name.startswith("stretto")))

asyncio.run(main())
"""

CONNECTS = """
import sys, stretto

with stretto.connect(sys.argv[1]):
    print({"cryptography.exceptions", "cryptography.hazmat.primitives.ciphers.aead"} <= sys.modules.keys())
"""


class Limits(stretto.Service):
    def __init__(self) -> None:
        self.parts = stretto.Cell[int](1)

    @stretto.operation
    def divide(self, parts: int) -> None:
        self.parts.value = parts

    @stretto.query
    def share(self) -> int:
        return 100 // self.parts.value


@pytest.fixture
def page():
    """The names that the example defines. Its hooks for forks stay in `hooks`, and out of the tests' process."""
    names, hooks = {}, []
    exec(re.search(r"# flags.py\n(.*?)```", PAGE.read_text(), re.DOTALL)[1], names)
    names["time"] = SimpleNamespace(sleep=lambda seconds: time.sleep(0.01))
    names["os"] = SimpleNamespace(register_at_fork=lambda after_in_child: hooks.append(after_in_child))
    return SimpleNamespace(**names, hooks=hooks)


def test_flags_keep_their_value_while_the_query_fails_and_then_follow_again(page, caplog):
    with stretto.connect(EmbeddedCluster(Limits)) as cluster:
        flags = page.Flags(cluster, Limits.share)
        cluster.call(Limits.divide, 0)
        wait_for(lambda: "the flags are stale" in caplog.text, "the failure is logged")
        assert flags.current == 100
        cluster.call(Limits.divide, 4)
        wait_for(lambda: flags.current == 25, "the flags follow")


@BESIDE_THREADS
@pytest.mark.processes
def test_flags_follow_in_a_forked_worker(page, processes):
    def work():
        for hook in page.hooks:
            hook()
        cluster.call(Limits.divide, 2)
        wait_for(lambda: flags.current == 50, "the flags follow")

    processes(config := patient(local_config(1, protocol="adaptive", service=f"{__name__}:Limits")))
    with stretto.connect(config) as cluster:
        flags = page.Flags(cluster, Limits.share)
        (worker := multiprocessing.get_context("fork").Process(target=work)).start()
        worker.join(120)
        worker.kill()
    assert worker.exitcode == 0


@pytest.mark.processes
def test_a_first_watch_imports_no_module(processes, tmp_path):
    """After a fork amid another thread's import, the child's own import of that module fails or hangs."""
    processes(config := patient(local_config(1, protocol="adaptive", service="stretto.batteries:Counters")))
    (file := tmp_path / "client.toml").write_text(config.to_toml())
    assert subprocess.check_output([sys.executable, "-c", FIRST_WATCHES, file], text=True, timeout=120).split() == []


@pytest.mark.processes
def test_a_client_with_keys_loads_its_cipher_when_it_connects(tmp_path):
    """Its threads need the library only for a stale read, or to ask for the members. The program may fork at that moment."""
    (file := tmp_path / "client.toml").write_text(with_keys(local_config(1, security="auto"), tmp_path).to_toml())
    assert subprocess.check_output([sys.executable, "-c", CONNECTS, file], text=True, timeout=120).strip() == "True"
