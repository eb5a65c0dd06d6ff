"""A real replica under a limit on its address space refuses writes, and accepts them again after deletes."""

import resource
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.runtime.admin.metrics import fetch_metrics
from stretto.runtime.local.cluster import LocalCluster, loopback_config

FREE_BYTES = 60_000_000
VALUE_BYTES = 30_000
TOO_MANY = FREE_BYTES // VALUE_BYTES
# Without a limit at its start, a replica reserves no stacks, and each thread that overlaps another takes 8 MiB of FREE_BYTES for good.
LIMITED = ["prlimit", f"--as={500 << 20}"]


def is_stored(client, number):
    try:
        client.call(KeyValueStore.put, b"%d" % number, (b"%d" % number).ljust(VALUE_BYTES))
    except stretto.OutOfMemory:
        return False
    return True


@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.own_python
@pytest.mark.parametrize("durability", ["memory", "disk"])
def test_full_cluster_refuses_writes_until_keys_are_deleted(tmp_path, clusters, durability):
    config = loopback_config(1, "unreplicated", "stretto.apps.kv:KeyValueStore", durability=durability)
    clusters.append(cluster := LocalCluster.create(tmp_path / "cluster", config, lambda address: LIMITED))
    cluster.start()
    pid = fetch_metrics(config, 0, 30)["pid"]
    size = int(Path(f"/proc/{pid}/statm").read_text().split()[0]) * resource.getpagesize()
    resource.prlimit(pid, resource.RLIMIT_AS, (size + FREE_BYTES,) * 2)
    with stretto.connect(cluster.file) as client, ThreadPoolExecutor(16) as pool:
        put = partial(is_stored, client)
        assert all(pool.map(put, [0] * TOO_MANY)), "the log of a small state has raised the alarm"
        outcomes = []  # more than FREE_BYTES may fit, in address space that the process had mapped before
        while outcomes.count(False) < TOO_MANY // 2:  # the refused writes must not fill the log
            assert len(outcomes) < 20 * TOO_MANY, "the alarm was not raised"
            outcomes += pool.map(put, range(len(outcomes), len(outcomes) + TOO_MANY // 4))
        stored = [number for number, outcome in enumerate(outcomes) if outcome]
        assert len(stored) > TOO_MANY // 8
        assert list(pool.map(lambda number: int(client.call(KeyValueStore.get, b"%d" % number)), stored)) == stored
        assert all(pool.map(partial(client.call, KeyValueStore.delete), [b"%d" % number for number in stored if number % 4]))
        deadline = time.monotonic() + 30
        while not put(-1):
            assert time.monotonic() < deadline, fetch_metrics(config, 0, 30)
            time.sleep(0.1)
    metrics = fetch_metrics(config, 0, 30)
    assert 0 < metrics["memory_used_bytes"] < metrics["memory_limit_bytes"]
