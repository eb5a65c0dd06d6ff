"""`stretto bench --config` measures a cluster that has users."""

import json

import pytest

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.cli.main import run
from stretto.runtime.local.cluster import LocalCluster, loopback_config


@pytest.mark.thorough
@pytest.mark.processes
def test_default_cluster_is_measured_and_keeps_exactly_its_keys(tmp_path, capsys):
    items = {b"%s-%06d" % (kind, number): b"7" for kind in (b"key", b"counter") for number in range(100)}
    with LocalCluster.create(tmp_path, loopback_config(1, "adaptive", "stretto.apps.kv:KeyValueStore")) as cluster:
        cluster.start()
        with stretto.connect(cluster.file) as client:
            store = client.service(KeyValueStore)
            for key, value in items.items():
                store.put(key, value)
            assert run(["bench", "--config", str(cluster.file), "--seconds", "0.3", "--warm-up", "0", "--json"]) == 0
            assert json.loads(capsys.readouterr().out)["operation"] == "kv"
            assert dict(store.scan(b"", 1_000)) == items


def test_cluster_of_a_service_without_a_load_is_refused(tmp_path, capsys):
    cluster = LocalCluster.create(tmp_path, loopback_config(1, "adaptive", "stretto.batteries:Locks"))
    assert run(["bench", "--config", str(cluster.file)]) == 2
    assert "the cluster runs stretto.batteries:Locks, and there is a load only for" in capsys.readouterr().err
