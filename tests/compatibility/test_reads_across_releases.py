"""Reads with large results, or of records that expire, between clients and replicas of an old release and of this one."""

import json
import subprocess
import sys
from contextlib import closing

import pytest
from former import RELEASES, ROOT, compiled, running, source_of
from mixed_cluster import MixedCluster
from msgspec.structs import replace

from stretto.core.config import Timeouts
from stretto.runtime.admin.health import is_whole, warned
from stretto.runtime.admin.status import ask_members
from stretto.runtime.local.cluster import loopback_config
from waiting import wait_for

pytestmark = [pytest.mark.thorough, pytest.mark.processes, pytest.mark.own_python]

CLIENT = """
import json, time
import stretto
from stretto.batteries import Records

with stretto.connect("cluster.toml") as cluster:
    cluster.call(Records.write_record, "brief", b"x", None, 1)
    queries = {}
    for key, value, ttl_ms in ("large", bytes(4_000), None), ("expiring", b"x", 600_000):
        cluster.call(Records.write_record, key, value, None, ttl_ms)
        before = cluster.metrics()["queries"]
        for _ in range(20):
            time.sleep(0.01)
            assert cluster.call(Records.read_record, key).value == value
        futures = [cluster.start(Records.read_record, key) for _ in range(20)]
        assert [future.result().value for future in futures] == [value] * 20
        queries[key] = cluster.metrics()["queries"] - before
    assert cluster.call(Records.read_record, "brief") is None
print(json.dumps(queries))
"""


def reads_without_log_entry(cluster, release):
    """Run a client of this release. Returns the kinds of read of which some needed no log entry."""
    wait_for(lambda: is_whole(warned(cluster.config, ask_members(cluster.config))), "all replicas serve")
    command = [sys.executable, "-c", CLIENT]
    client = subprocess.run(command, cwd=cluster.directory, env=running(release), capture_output=True, text=True, timeout=120)
    assert client.returncode == 0, client.stderr
    return {kind for kind, count in json.loads(client.stdout).items() if count}


def test_old_and_new_clients_read_from_old_mixed_and_new_replicas(tmp_path):
    old = compiled(source_of(RELEASES["0.5"], tmp_path))
    config = loopback_config(3, "adaptive", "stretto.batteries:Records", durability="disk", max_datagram_bytes=1_472)
    with closing(MixedCluster(tmp_path, replace(config, timeouts=Timeouts(request_timeout_ms=60_000)))) as cluster:
        for index in range(3):
            cluster.start(index, old, "--bootstrap")
        assert reads_without_log_entry(cluster, ROOT) == set()
        for index in range(2):
            cluster.stop(index)
            cluster.start(index, ROOT)
        for release in (old, ROOT):
            reads_without_log_entry(cluster, release)
        cluster.stop(2)
        cluster.start(2, ROOT)
        wait_for(lambda: reads_without_log_entry(cluster, old) == {"expiring"}, "an old client reads a record that expires")
        wait_for(lambda: reads_without_log_entry(cluster, ROOT) == {"large", "expiring"}, "a new client reads a large record too")
