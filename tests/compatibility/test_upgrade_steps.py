"""The steps of docs/upgrading-older.md, and a rolling restart by mistake, with real processes of the last release and of this one."""

import select
import shutil
import socket
import subprocess
import sys
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
from former import ROOT, running, source_of
from msgspec.structs import replace

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.core.config import Timeouts
from stretto.runtime.admin.metrics import metrics_or_none
from stretto.runtime.host.bootstrap import begin
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from stretto.runtime.server.sd_notify import ANSWERS_S
from stretto.security.keys import new_keyring, write_keys
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.thorough, pytest.mark.own_python]

REPLICAS = range(3)
MISMATCH = "uses message version 2, and this release uses version 3"
INCREMENT = """
import stretto
from stretto.apps.kv import KeyValueStore

with stretto.connect("cluster.toml") as cluster:
    print(cluster.call(KeyValueStore.increment, b"calls"), cluster.life)
"""


class Cluster:
    """Three replicas. Each process runs the source tree that it is given as `release`."""

    def __init__(self, directory):
        self.directory = directory
        self.config = loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore", http=True)
        self.processes = {}
        self.configure(timeouts=Timeouts(request_timeout_ms=60_000))

    def configure(self, **settings):
        self.config = replace(self.config, **settings)
        (self.directory / "cluster.toml").write_text(self.config.to_toml(), "utf-8")

    def run(self, release, *arguments):
        return subprocess.run([sys.executable, *arguments], cwd=self.directory, env=running(release), capture_output=True, text=True)

    def start(self, index, release, *options, **environment):
        command = [sys.executable, "-m", "stretto", "replica", "--index", str(index), "--log", f"{index}.log", *options]
        if self.config.durability == "disk":
            command += ["--data", f"{index}.data"]
        self.processes[index] = subprocess.Popen(command, cwd=self.directory, env=running(release) | environment)

    def start_all(self, release, *options):
        for index in REPLICAS:
            self.start(index, release, *options)
        self.wait_until_healthy(release)

    def stop(self, index):
        self.processes[index].terminate()
        assert self.processes[index].wait() == 0

    def wait_until_healthy(self, release):
        wait_for(lambda: self.run(release, "-m", "stretto", "status").returncode == 0, "stretto status exits with 0")

    def wait_for_mismatch(self, index):
        wait_for(lambda: MISMATCH in (self.directory / f"{index}.log").read_text("utf-8"), "the replica logs the mismatch")

    def increment(self, release):
        """The number of calls so far, and `cluster.life`."""
        done = self.run(release, "-c", INCREMENT)
        assert done.returncode == 0, done.stderr
        return tuple(map(int, done.stdout.split()))


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return source_of("4cfde485", tmp_path_factory.mktemp("release"))


@pytest.fixture(params=["open", "keys"])
def cluster(request, tmp_path):
    made = Cluster(tmp_path)
    if request.param == "keys":
        write_keys(tmp_path / "keys", new_keyring())
        made.configure(keys=str(tmp_path / "keys"))
    yield made
    for process in made.processes.values():
        process.kill()
        process.wait()


@pytest.mark.release
def test_a_cluster_in_memory_upgrades_through_the_disk(cluster, old):
    cluster.start_all(old, "--bootstrap")
    _, cluster_tag = cluster.increment(old)
    assert cluster_tag

    cluster.configure(durability="disk")
    for index in REPLICAS:
        cluster.stop(index)
        cluster.start(index, old)
        cluster.wait_until_healthy(old)
    assert cluster.increment(old) == (2, cluster_tag)

    for index in REPLICAS:
        cluster.stop(index)
    cluster.start_all(ROOT)
    assert cluster.increment(ROOT) == (3, cluster_tag)

    cluster.configure(durability="memory")
    for index in REPLICAS:
        cluster.stop(index)
        shutil.rmtree(cluster.directory / f"{index}.data")
        cluster.start(index, ROOT)
        cluster.wait_until_healthy(ROOT)
    assert cluster.increment(ROOT) == (4, cluster_tag)


@pytest.mark.parametrize("durability", ["memory", "disk"])
def test_a_single_upgraded_replica_is_never_ready_and_the_others_serve(cluster, old, durability):
    cluster.configure(durability=durability)
    cluster.start_all(old, "--bootstrap")
    _, cluster_tag = cluster.increment(old)
    cluster.stop(0)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{cluster.config.name}")
        cluster.start(0, ROOT, NOTIFY_SOCKET=f"@{cluster.config.name}")
        cluster.wait_for_mismatch(0)
        assert select.select([systemd], [], [], ANSWERS_S + 1)[0] == []
    with pytest.raises(HTTPError, match="503") as refusal:
        urlopen(f"http://127.0.0.1:{cluster.config.replicas[0].port + 1}/readyz")
    refusal.value.close()
    assert cluster.increment(old) == (2, cluster_tag)
    status = cluster.run(ROOT, "-m", "stretto", "status")
    assert status.returncode == 1
    assert MISMATCH in status.stdout + status.stderr


def test_a_rolling_restart_across_message_versions_begins_no_empty_cluster(cluster, old):
    cluster.start_all(old, "--bootstrap")
    for index in REPLICAS:
        cluster.stop(index)
        cluster.start(index, ROOT)
        if index != REPLICAS[-1]:
            cluster.wait_for_mismatch(index)
    wait_for(lambda: metrics_or_none(cluster.config, REPLICAS[-1]), "the last replica runs")
    with pytest.raises(stretto.StrettoError, match="cannot bootstrap"):
        begin(cluster.config, timeout_s=2)
    cluster.stop(0)


def test_a_client_logs_that_the_replicas_run_another_release(cluster, old, caplog):
    cluster.start_all(old, "--bootstrap")
    with stretto.connect(cluster.config) as client:
        client.start(KeyValueStore.increment, b"calls")
        wait_for(lambda: MISMATCH in caplog.text, "the client logs the mismatch")


def test_cluster_up_and_status_name_the_release_of_running_replicas(cluster, old):
    """A report of hung replicas would invite `cluster down`, which loses a state in memory."""
    local = LocalCluster(cluster.directory)
    try:
        assert cluster.run(old, "-m", "stretto", "cluster", "up").returncode == 0
        local.end(2)
        status = cluster.run(ROOT, "-m", "stretto", "cluster", "status")
        assert MISMATCH in status.stdout
        assert "may still serve" in status.stdout
        up = cluster.run(ROOT, "-m", "stretto", "cluster", "up")
        assert up.returncode == 1
        assert MISMATCH in up.stderr
        assert local.state(2) != "running"
    finally:
        local.stop()
