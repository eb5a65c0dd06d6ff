"""A user's service whose records lack a default goes from release 0.6 through 0.9 to this one, with crashes, the rise and a restore."""

import shutil
import time
from contextlib import closing

import pytest
from former import RELEASES, ROOT, compiled, source_of
from mixed_cluster import MixedCluster
from msgspec.structs import replace

from stretto.core.cluster_version import CLUSTER_VERSION
from stretto.core.config import Limits, Timeouts
from stretto.runtime.admin.health import is_whole, warned
from stretto.runtime.admin.status import ask_members, statuses_of
from stretto.runtime.local.cluster import loopback_config
from support.waiting import wait_for

pytestmark = [pytest.mark.thorough, pytest.mark.release, pytest.mark.processes, pytest.mark.own_python]

FIRST = """
import dataclasses, ipaddress, pydantic, stretto
from stretto.batteries import Counters

@dataclasses.dataclass
class Order:
    item: str
    # fields

class Visit(pydantic.BaseModel):
    client: ipaddress.IPv6Address

class Shop(Counters):
    # versions

    def __init__(self) -> None:
        super().__init__()
        self.orders = stretto.Map[int, Order]()
        self.visits = stretto.Map[int, Visit]()
        self.orders.update((-number, Order("old")) for number in range(1, 100))

    @stretto.operation
    def place(self) -> int:
        number = self.take_ids("orders")
        self.orders[number % 50] = Order("tea")
        self.visits[number % 50] = Visit(client=f"::ffff:10.0.0.{number % 256}")
        return number
"""
SECOND = "import shop_v1" + FIRST.replace("# fields", "discount: int = 0").replace("# versions", "version, previous = 2, shop_v1.Shop")
CLIENT = """
import select, sys, stretto, shop
with stretto.connect("cluster.toml") as cluster:
    calls = 0
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        calls += 1
        assert cluster.call(shop.Shop.place) == calls
"""


class Cluster(MixedCluster):
    def __init__(self, directory):
        (directory / "shop_v1.py").write_text(FIRST)
        (directory / "shop.py").write_text(SECOND)
        limits, timeouts = Limits(checkpoint_operations=20), Timeouts(request_timeout_ms=60_000)
        config = loopback_config(3, "adaptive", "shop:Shop")
        super().__init__(directory, replace(config, durability="disk", limits=limits, timeouts=timeouts))

    def restore(self, releases, backup):
        """Replace the cluster by one from a backup, and return the warnings of that."""
        for index, release in enumerate(releases):
            shutil.rmtree(self.directory / f"{index}.data", ignore_errors=True)
            self.start(index, release, "--restore", backup)
        wait_for(lambda: all(status.has_replied for status in statuses_of(ask_members(self.config))), "all replicas reply")
        done = self.run(ROOT, "begin")
        assert done.returncode == 0, done.stderr
        return done.stderr

    def operations(self):
        self.assert_running(self.processes)
        time.sleep(0.2)
        members = ask_members(self.config)
        statuses = statuses_of(members)
        assert not any(status.unequal or status.differing or status.different_data for status in statuses)
        return min(status.operations or 0 for status in statuses) if is_whole(warned(self.config, members)) else 0

    def pass_checkpoints(self):
        wait_for(self.operations, "all replicas serve")
        first = max(status.operations or 0 for status in statuses_of(ask_members(self.config)))
        wait_for(lambda: self.operations() > first + 40, "they pass checkpoints")

    def crash(self, releases):
        """Kill these replicas, and start each with its release."""
        self.kill(*releases)
        for index, release in releases.items():
            self.start(index, release)
        self.pass_checkpoints()

    def cluster_versions(self):
        return {status.cluster_version for status in statuses_of(ask_members(self.config))}

    def place(self):
        return int(self.run(ROOT, "call", "place").stdout)

    def count_stored(self, text):
        """How often a new backup holds these bytes."""
        (self.directory / "last.backup").unlink(missing_ok=True)
        assert self.run(ROOT, "backup", "make", "last.backup").returncode == 0
        return (self.directory / "last.backup").read_bytes().count(text)


def test_releases_agree_through_crashes_and_the_rise_and_a_restore_store_the_defaults(tmp_path, tmp_path_factory):
    old = compiled(source_of(RELEASES["0.9"], tmp_path_factory.mktemp("release")))
    with closing(Cluster(tmp_path)) as cluster:
        cluster.bootstrap(source_of("2ecfb0f4", tmp_path_factory.mktemp("release")))
        cluster.spawn("client", old, "-c", CLIENT)
        cluster.pass_checkpoints()
        for releases in (dict.fromkeys(range(3), old), {0: ROOT}, {1: ROOT}, {0: old, 1: ROOT, 2: ROOT}, {1: old}, {0: ROOT, 1: ROOT}):
            cluster.crash(releases)
        assert (cluster.cluster_versions(), cluster.count_stored(b"discount") < 99) == ({5}, True)
        (tmp_path / "last.backup").rename(tmp_path / "fifth.backup")

        assert cluster.run(ROOT, "upgrade", "--cluster").returncode == 0
        cluster.pass_checkpoints()
        cluster.crash({2: ROOT})
        assert cluster.cluster_versions() == {CLUSTER_VERSION}
        assert (cluster.count_stored(b"discount") >= 149, cluster.count_stored(b"::ffff:a00")) == (True, 0)
        assert cluster.exit_status("client") == 0, cluster.log("client")

        cluster.kill(0, 1, 2)
        assert "warning" not in cluster.restore([ROOT, old, ROOT], "fifth.backup")
        assert (len(str(cluster.place())), cluster.cluster_versions(), cluster.count_stored(b"discount") >= 149) == (16, {6}, True)
