"""Replicas share a hash seed, unless the operator sets another."""

import subprocess
import sys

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


@pytest.mark.thorough
@pytest.mark.processes
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_process_keeps_the_name_of_its_script(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    script = tmp_path / "stretto"
    script.write_text(
        f"#!{sys.executable}\n"
        "import os, sys\n"
        "from stretto.runtime.system.hash_seed import adopt_hash_seed\n"
        "adopt_hash_seed('orders')\n"
        "print(open('/proc/self/comm').read(), os.environ['PYTHONHASHSEED'], *sys.argv[1:])\n"
    )
    script.chmod(0o755)
    assert subprocess.check_output([script, "replica"], text=True, timeout=60).split() == ["stretto", "4166083772", "replica"]
