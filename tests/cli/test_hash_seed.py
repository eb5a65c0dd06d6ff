"""Replicas share a hash seed, unless the operator sets another."""

import pytest
from msgspec.structs import replace

from stretto.runtime.admin.health import warned
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from stretto.runtime.system.hash_seed import seed_of


def test_seed_of_a_name_never_changes():
    assert seed_of("orders") == 4166083772


@pytest.mark.thorough
@pytest.mark.processes
def test_status_names_only_the_replica_whose_seed_the_operator_has_set(tmp_path):
    config = replace(loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore"), name="orders")
    settings = ["--unset=PYTHONHASHSEED", "PYTHONHASHSEED=7", "PYTHONHASHSEED="]
    with LocalCluster.create(tmp_path, config, lambda index: ("env", settings[index])) as cluster:
        cluster.start()
        [(kind, text)] = [found for found in warned(config, cluster.status()) if found[0].name == "different_hash_seeds"]
    assert "(replica 0, replica 2; replica 1)" in text
    assert kind.severity == "warning"
