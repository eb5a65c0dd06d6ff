"""Clusters of release 0.9 in memory, whose file now says "disk". No way to this release loses a call that a client has counted."""

import re
import threading
from contextlib import closing, contextmanager

import pytest
from former import RELEASES, ROOT, source_of
from mixed_cluster import MixedCluster
from msgspec.structs import replace

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.core.config import Timeouts, load_config
from stretto.core.errors import StrettoError
from stretto.runtime.admin.status import ask_members, statuses_of
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from stretto.runtime.net.ports import free_ports
from support.bootstrap import begin
from support.waiting import wait_for

pytestmark = [pytest.mark.thorough, pytest.mark.processes, pytest.mark.own_python]

ALL = range(3)


class Cluster(MixedCluster):
    """Three replicas, at first in memory. `count`: the increments that have been acknowledged."""

    def __init__(self, directory):
        config = loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore", multicast=False)
        super().__init__(directory, replace(config, timeouts=Timeouts(request_timeout_ms=60_000)))
        self.file, self.count = directory / "cluster.toml", 0
        self.set_durability("memory")

    def set_durability(self, durability):
        self.file.write_text(f'durability = "{durability}"\n' + re.sub("durability = .*\n", "", self.file.read_text()))

    def start_without_data(self, index, release):
        self.spawn(index, release, "-m", "stretto", "replica", "--index", str(index))

    def disks(self):
        """Wait until all replicas serve, and return whether each has a disk."""
        config = load_config(self.file)

        def all_serve():
            self.assert_running(self.processes)
            return all(status.in_service for status in statuses_of(ask_members(config)))

        wait_for(all_serve, "all replicas serve")
        return [status.has_disk for status in statuses_of(ask_members(config, 60))]

    def roll(self, start, indices):
        for index in indices:
            self.stop(index)
            start(index, ROOT)
            self.disks()

    def crash_and_restart(self):
        self.kill(*ALL)
        for index in ALL:
            self.start(index, ROOT)

    def increment(self, client):
        assert client.call(KeyValueStore.increment, b"calls") == self.count + 1
        self.count += 1

    def assert_nothing_lost(self):
        assert self.count
        with stretto.connect(self.file) as client:
            self.increment(client)

    @contextmanager
    def counting(self):
        has_ended = threading.Event()

        def count():
            with stretto.connect(self.file) as client:
                while not has_ended.wait(0.02):
                    self.increment(client)

        (thread := threading.Thread(target=count)).start()
        try:
            wait_for(lambda: self.count, "a call has completed")
            yield
            assert thread.is_alive(), "a call has failed"
        finally:
            has_ended.set()
            thread.join()

    def succeeds(self, release, *arguments):
        done = self.run(release, *arguments)
        assert done.returncode == 0, done.stderr


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return source_of(RELEASES["0.9"], tmp_path_factory.mktemp("releases"))


@pytest.fixture
def cluster(tmp_path):
    with closing(Cluster(tmp_path)) as cluster:
        yield cluster
    with LocalCluster(tmp_path):  # stops what `cluster up` has started
        pass


@pytest.mark.release
@pytest.mark.parametrize("moved", [2, 3])
def test_a_rolling_restart_moves_to_disk_and_the_old_release_opens_the_data(cluster, old, moved):
    for index in ALL:
        cluster.start_without_data(index, old)
    begin(cluster.config)
    cluster.set_durability("disk")
    with cluster.counting():
        cluster.roll(cluster.start, range(moved))
    assert cluster.disks() == [index < moved for index in ALL]
    cluster.crash_and_restart()
    assert cluster.disks() == [True] * 3
    cluster.assert_nothing_lost()

    cluster.stop(0)
    cluster.start(0, old)
    assert cluster.disks() == [True] * 3
    cluster.assert_nothing_lost()


@pytest.mark.release
@pytest.mark.parametrize("replaces_a_member", [False, True])
def test_down_moves_a_local_cluster_first(cluster, old, replaces_a_member):
    cluster.succeeds(old, "cluster", "up")
    with cluster.counting():
        if replaces_a_member:
            previous, new = "{}:{}".format(*cluster.config.places[2]), f"127.0.0.1:{free_ports('127.0.0.1', 1)[0]}"
            cluster.spawn("joined", old, "-m", "stretto", "replica", "--at", new)
            wait_for(lambda: cluster.run(old, "member", "replace", previous, new).returncode == 0, "the member is replaced")
    cluster.set_durability("disk")
    cluster.succeeds(ROOT, "cluster", "down")
    cluster.close()
    cluster.succeeds(ROOT, "cluster", "up")
    assert cluster.disks() == [True] * 3
    cluster.assert_nothing_lost()


def test_no_empty_cluster_replaces_one_whose_replicas_had_all_died(cluster, old):
    cluster.succeeds(old, "cluster", "up")
    cluster.set_durability("disk")
    local = LocalCluster(cluster.directory)
    for index in ALL:
        local.kill(index)
    assert all(pid_file.wait(60) for pid_file in local.pid_files)
    done = cluster.run(ROOT, "cluster", "up")
    assert (done.returncode, "the stored data is lost" in done.stderr) == (1, True), done.stderr
    for index in ALL:
        local.restart(index)
    with pytest.raises(StrettoError, match="has been in service"):
        begin(local.config)
