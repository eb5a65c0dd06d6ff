"""Real replicas of release 0.5 follow a view that a lagging leader passes on."""

from contextlib import closing
from itertools import count

import pytest
from former import RELEASES, ROOT, source_of
from mixed_cluster import MixedCluster
from msgspec.structs import replace

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.runtime.admin.metrics import status_or_silent
from stretto.runtime.local.cluster import loopback_config
from waiting import wait_for

pytestmark = [pytest.mark.thorough, pytest.mark.processes, pytest.mark.own_python]


@pytest.mark.parametrize("n", [3, 5])
def test_old_replicas_take_the_view_of_a_new_leader_that_lags(n, tmp_path):
    """Replica 1 misses some calls. Then a majority restarts without the leader, so replica 1 leads the next view."""
    old = source_of(RELEASES["0.5"], tmp_path)
    releases = [old, ROOT, *[old] * (n - 2)]
    config = replace(loopback_config(n, "adaptive", "stretto.apps.kv:KeyValueStore"), durability="disk")
    with closing(MixedCluster(tmp_path, config)) as cluster, stretto.connect(config) as client:
        store = client.within(60_000).service(KeyValueStore)
        calls = count(1)

        def passes_on():
            """On a busy machine the view may time out instead. The calls must succeed either way."""
            for index in set(range(n)) - cluster.processes.keys():
                cluster.start(index, releases[index], *([] if (tmp_path / f"{index}.data").exists() else ["--bootstrap"]))
            assert store.increment(b"calls") == next(calls)
            wait_for(lambda: cluster.run(ROOT, "leader", "move", "0").returncode == 0, "replica 0 leads")
            cluster.kill(1)
            before = status_or_silent(config, 0).committed
            for _ in range(20):
                assert store.increment(b"calls") == next(calls)
            wait_for(lambda: status_or_silent(config, 2).committed >= before + 20, "replica 2 has committed what replica 1 lacks")
            cluster.kill(0, *range(2, n))
            for index in range(1, n // 2 + 2):
                cluster.start(index, releases[index])
            assert store.increment(b"calls") == next(calls)
            return "its leader lacks committed entries" in cluster.log(1)

        assert any(passes_on() for _ in range(5))
