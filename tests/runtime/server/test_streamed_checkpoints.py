"""No way of storing or loading a state needs memory for a second copy of it."""

import re
from pathlib import Path

import pytest

import stretto
from stretto.cli.main import run
from stretto.runtime.admin.metrics import fetch_status, status_or_silent
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.own_python]

MB = 1_000_000
STATE_MB = 60
SERVICE = """
from stretto import Map, Service, operation

class Blobs(Service):
    def __init__(self) -> None:
        self.blobs = Map[int, bytes]()

    @operation
    def put(self, megabyte: int) -> int:
        for key in range(100 * megabyte, 100 * (megabyte + 1)):
            self.blobs[key] = b"x" * (10_000 + key % 2)
        return len(self.blobs) // 100
"""


def peak_bytes(cluster, index):
    status = Path(f"/proc/{fetch_status(cluster.config, index).pid}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) * 1_024


@pytest.mark.flaky(reason="the peak of a fetch depends on whether the history is being compressed at that moment")
def test_a_replay_fetch_start_backup_and_restore_each_hold_one_state(tmp_path, monkeypatch):
    (tmp_path / "streamed_blobs.py").write_text(SERVICE)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    from streamed_blobs import Blobs

    def put_all(cluster):
        with stretto.connect(cluster.config, request_timeout_ms=120_000) as client:
            assert [client.call(Blobs.put, megabyte) for megabyte in range(STATE_MB)][-1] == STATE_MB

    def restart(cluster):
        cluster.restart(2)
        target = fetch_status(cluster.config, 0).committed
        wait_for(lambda: status_or_silent(cluster.config, 2).committed >= target, "it has caught up")
        return peak_bytes(cluster, 2)

    with LocalCluster.create(tmp_path / "first", loopback_config(3, "adaptive", "streamed_blobs:Blobs", durability="disk")) as cluster:
        cluster.start()
        limit, peaks = peak_bytes(cluster, 2) + 1.5 * STATE_MB * MB, {}
        put_all(cluster)
        # Without a memory limit, recent effects may take as much as the state.
        assert max(peak_bytes(cluster, index) for index in range(3)) < limit + STATE_MB * MB
        for index in range(3):
            Path(f"/proc/{fetch_status(cluster.config, index).pid}/clear_refs").write_text("5")  # resets the peak; see proc(5)
        before = [peak_bytes(cluster, index) for index in range(3)]
        assert run(["backup", "make", str(tmp_path / "backup"), "--config", str(cluster.file)]) == 0
        assert max(peak_bytes(cluster, index) - before[index] for index in range(3)) < 0.5 * STATE_MB * MB
        put_all(cluster)
        cluster.kill(2)
        peaks["replay"] = restart(cluster)
        cluster.end(2)
        put_all(cluster)
        cluster.stop()  # the final checkpoints replace the entries that replica 2 lacks
        cluster.start()
        target = fetch_status(cluster.config, 0).committed
        wait_for(lambda: status_or_silent(cluster.config, 2).committed >= target, "it has fetched the state")
        peaks["start"], peaks["fetch"] = peak_bytes(cluster, 0), peak_bytes(cluster, 2)
        cluster.kill(2)
        peaks["start after a fetch"] = restart(cluster)
    with LocalCluster.create(tmp_path / "second", loopback_config(1, "adaptive", "streamed_blobs:Blobs", durability="disk")) as cluster:
        cluster.start(restore=tmp_path / "backup")
        peaks["restore"] = peak_bytes(cluster, 0)
        cluster.kill(0)
        wait_for(lambda: cluster.state(0) == "died", "it has exited")
        cluster.start()
        with stretto.connect(cluster.config, request_timeout_ms=120_000) as client:
            assert client.call(Blobs.put, 0) == STATE_MB
    assert {way: peak for way, peak in peaks.items() if peak > limit} == {}
