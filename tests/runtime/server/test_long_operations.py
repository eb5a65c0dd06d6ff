"""Operations and disks that take longer than a leader may be silent: no view changes, and others are served afterwards."""

import json
import threading
import time
from collections.abc import Iterator
from itertools import product
from pathlib import Path

import msgspec
import pytest

import stretto
from stretto.core.config import Timeouts
from stretto.lab.torture.slow_syncs import slower_syncs
from stretto.runtime.admin.metrics import fetch_metrics
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from support.kinds import all_if_thorough
from support.slow_services import Slow

pytestmark = pytest.mark.processes

TIMEOUTS = Timeouts(leader_timeout_ms=800, view_change_timeout_ms=800, request_timeout_ms=60_000)
"""Long enough for a busy machine, and much shorter than what is done here."""


def cluster_of(directory: Path, protocol: str, durability: str, timeouts: Timeouts) -> LocalCluster:
    config = loopback_config(3, protocol, "support.slow_services:Slow", durability=durability)  # type: ignore[arg-type]
    return LocalCluster.create(directory, msgspec.structs.replace(config, timeouts=timeouts), lambda index: ("env", f"NUMBER={index}"))


def views(cluster: LocalCluster) -> list[int]:
    return [fetch_metrics(cluster.config, index, timeout_s=60)["view"] for index in range(cluster.config.n)]


def views_known(cluster: LocalCluster) -> list[int]:
    """The views of the replicas that answer."""
    return [state["metrics"]["view"] for state in cluster.status() if state["metrics"] is not None]


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("protocol", "method"),
    all_if_thorough(
        product(["adaptive", "speculative", "multipaxos", "fastpaxos"], ["compute", "wait"]),
        *[("adaptive", "compute"), ("speculative", "wait"), ("multipaxos", "compute")],
    ),
)
@pytest.mark.flaky(reason="a busy machine can starve the leader, which changes the view too")
def test_a_long_operation_changes_no_view(clusters: list[LocalCluster], tmp_path: Path, protocol: str, method: str) -> None:
    cluster = cluster_of(tmp_path, protocol, "memory", TIMEOUTS)
    clusters.append(cluster)
    cluster.start()
    with stretto.connect(cluster.file) as client:
        service = client.service(Slow)
        first, before = service.add(1), views(cluster)
        others: list[int] = []
        thread = threading.Thread(target=lambda: others.extend(service.add(1) for _ in range(20)))
        thread.start()
        getattr(service, method)(2_000)
        thread.join()
        assert others == list(range(first + 1, first + 21))
        assert service.add(1) == first + 21
        assert views(cluster) == before, "\n".join(file.read_text() for file in cluster.logs)
    busy = [line for log in cluster.logs for line in log.read_text().splitlines() if "busy for long" in line]
    assert len(busy) >= 3
    assert all(method in line for line in busy), busy


@pytest.mark.thorough
def test_a_long_start_logs_its_progress(clusters: list[LocalCluster], tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path, loopback_config(1, "adaptive", "support.slow_services:SlowToReplay", durability="disk"))
    clusters.append(cluster)
    cluster.start()
    with stretto.connect(cluster.file, request_timeout_ms=60_000) as client:
        client.execute(b"2.1")
        client.execute(b"0")
    cluster.kill(0)  # an orderly stop would leave no calls to replay
    cluster.stop()
    cluster.start()
    lines = [json.loads(line) for line in cluster.logs[0].read_text().splitlines() if "replays its log" in line]
    assert lines
    assert all(0 < line["records"] < line["of"] for line in lines)


@pytest.fixture
def slower(tmp_path: Path) -> Iterator[Path]:
    """The syncs of replicas that are started now take longer by the seconds in this file."""
    with slower_syncs(tmp_path / "slower") as file:
        yield file


@pytest.mark.release
@pytest.mark.thorough
@pytest.mark.flaky(reason="a busy machine can starve the leader, which changes the view too")
def test_a_disk_that_is_slow_changes_no_view(clusters: list[LocalCluster], tmp_path: Path, slower: Path) -> None:
    """Every sync takes longer than a leader may be silent."""
    slower.write_text("0.6")
    timeouts = msgspec.structs.replace(TIMEOUTS, leader_timeout_ms=400, view_change_timeout_ms=400)
    cluster = cluster_of(tmp_path / "cluster", "adaptive", "disk", timeouts)
    clusters.append(cluster)
    cluster.start()
    with stretto.connect(cluster.file) as client:
        service = client.service(Slow)
        for _ in range(3):  # a new cluster first stores a checkpoint, and so many syncs in a row can cost the leader its time
            first = service.add(1)
        before = views(cluster)
        assert [service.add(1) for _ in range(4)] == [first + 1, first + 2, first + 3, first + 4]
        assert views(cluster) == before, "\n".join(file.read_text() for file in cluster.logs)


@pytest.mark.thorough
@pytest.mark.parametrize("slower_ms", [30, 150])
def test_callers_share_the_syncs_of_slow_disks(clusters: list[LocalCluster], tmp_path: Path, slower: Path, slower_ms: int) -> None:
    """With the default times. `pytest -s --thorough` shows the figures; the test asks for only some."""
    slower.write_text(f"{slower_ms / 1e3}")
    cluster = cluster_of(tmp_path / "cluster", "adaptive", "disk", Timeouts(request_timeout_ms=60_000))
    clusters.append(cluster)
    cluster.start()
    callers, calls = 16, 20
    with stretto.connect(cluster.file) as client:
        service = client.service(Slow)
        service.add(1)
        before, began = syncs(cluster), time.monotonic()
        threads = [threading.Thread(target=lambda: [service.add(1) for _ in range(calls)]) for _ in range(callers)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        seconds, used = time.monotonic() - began, syncs(cluster) - before
        assert service.add(1) == callers * calls + 2
    rate = callers * calls / seconds
    print(f"\n{slower_ms} ms: {rate:.0f} calls/s, {rate * slower_ms / 1e3:.1f} in the time of a sync; {used} syncs; views {views(cluster)}")
    assert used <= callers * calls / 3


def syncs(cluster: LocalCluster) -> int:
    """How often the first replica has synced its disk."""
    fsyncs: int = cluster.status()[0]["metrics"]["fsyncs"]
    return fsyncs


@pytest.mark.thorough
def test_replica_busy_beyond_max_operation_ms_counts_as_silent(clusters: list[LocalCluster], tmp_path: Path) -> None:
    """The leader alone stands still, in one operation that the others finish at once."""
    timeouts = msgspec.structs.replace(TIMEOUTS, max_operation_ms=1_000)
    cluster = cluster_of(tmp_path, "adaptive", "memory", timeouts)
    clusters.append(cluster)
    cluster.start()
    with stretto.connect(cluster.file) as client:
        service = client.service(Slow)
        before = views(cluster)
        assert service.wait_at(before[0] % 3, 4_000) == 0
        deadline = time.monotonic() + 60
        while min(views_known(cluster)) <= before[0]:
            assert time.monotonic() < deadline
            time.sleep(0.05)
        assert service.add(1) == 1
