"""A service that stores a clock, which release 0.8 ran, keeps its data through 0.9 and under this release while it is unedited."""

import json
import shutil
import time
from contextlib import closing

import pytest
from former import RELEASES, ROOT, compiled, source_of
from mixed_cluster import MixedCluster
from msgspec.structs import replace

from stretto.core.config import Timeouts
from stretto.runtime.admin.status import ask_members, statuses_of
from stretto.runtime.local.cluster import loopback_config
from support.waiting import wait_for

pytestmark = [pytest.mark.thorough, pytest.mark.processes, pytest.mark.own_python]

SHOP = """
import pathlib, time, stretto

class Shop(stretto.Service):
    def __init__(self) -> None:
        self.paid = stretto.SortedMap[int, float]()

    @stretto.operation
    def pay(self, number: int) -> None:
        self.paid[number] = min(time.time(), float(pathlib.Path("now").read_text()))

    @stretto.query
    def payments(self) -> list[int]:
        return list(self.paid)
"""
"""The file caps the clock, so that the replicas agree, and the test decides when a replay gets another time."""


class Cluster(MixedCluster):
    def __init__(self, directory):
        (directory / "shop.py").write_text(SHOP)
        (directory / "now").write_text("1")
        config = loopback_config(3, "adaptive", "shop:Shop")
        super().__init__(directory, replace(config, durability="disk", timeouts=Timeouts(request_timeout_ms=60_000)))
        self.paid = []

    def succeed(self, *arguments):
        done = self.run(ROOT, *arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def stop(self, index):
        """Unlike other logs, this one may speak of a difference: it names the clock."""
        self.processes[index].terminate()
        assert self.exit_status(index) == 0, self.log(index)

    def await_all(self):
        def serve():
            self.assert_running(self.processes)
            return all(status.is_normal and not status.is_being_created for status in statuses_of(ask_members(self.config)))

        wait_for(serve, "all replicas serve")

    def pay(self):
        self.await_all()
        self.paid.append(len(self.paid))
        self.succeed("call", "pay", str(self.paid[-1]))

    def crash_and_replay_later(self):
        self.pay()
        time.sleep(2)  # until the digest of that call is stored
        self.kill(*range(3))
        (self.directory / "now").write_text(str(len(self.paid) + 1))
        for index in range(3):
            self.start(index, ROOT)
        self.await_all()
        assert json.loads(self.succeed("call", "--json", "payments"))["result"] == self.paid


def test_a_stored_clock_survives_a_rolling_upgrade_a_crash_and_a_restore(tmp_path):
    old = compiled(source_of(RELEASES["0.9"], tmp_path))
    with closing(Cluster(tmp_path)) as cluster:
        cluster.bootstrap(source_of("2ffcaeb6", tmp_path))  # no later release begins a cluster with this code
        cluster.pay()
        for index in range(3):
            cluster.stop(index)
        for index in range(3):
            cluster.start(index, old)
        for index in range(3):
            cluster.pay()
            cluster.stop(index)
            if index == 1:
                shutil.rmtree(tmp_path / "1.data")
            cluster.start(index, ROOT)
        cluster.await_all()
        cluster.succeed("upgrade", "--cluster")
        cluster.crash_and_replay_later()
        assert "Shop.pay: time.time() at shop.py:10" in " ".join(cluster.run(ROOT, "status").stdout.split())

        cluster.succeed("backup", "make", "saved")
        cluster.kill(*range(3))
        for index in range(3):
            shutil.rmtree(tmp_path / f"{index}.data")
        cluster.bootstrap(ROOT, "--restore", "saved")
        cluster.crash_and_replay_later()

        cluster.stop(2)
        (tmp_path / "shop.py").write_text(SHOP + "# a comment")
        cluster.start(2, ROOT)
        assert cluster.exit_status(2) == 2
        assert "the edited code has a defect: Shop.pay: time.time()" in cluster.log(2)
