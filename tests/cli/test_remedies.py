"""Commands name the remedy for a missing majority, and for missing C extensions."""

import signal
from pathlib import Path

import pytest

from stretto.cli.main import run
from stretto.core.errors import NO_MAJORITY_REMEDY, QUORUM_LOSS_PAGE
from stretto.runtime.local.cluster import LocalCluster, loopback_config

STORE = "stretto.apps.kv:KeyValueStore"


def test_page_on_quorum_loss_exists():
    assert (Path(__file__).parents[2] / QUORUM_LOSS_PAGE).is_file()


@pytest.mark.processes
@pytest.mark.thorough
def test_commands_without_a_majority(tmp_path, capsys, start_stretto):
    with LocalCluster.create(tmp_path, loopback_config(3, "adaptive", STORE, durability="disk")) as cluster:
        cluster.start()
        assert run(["kv", "put", "a", "1", f"--config={cluster.file}"]) == 0
        for index in (1, 2):
            cluster.pid_files[index].signal(signal.SIGTERM)
            cluster.pid_files[index].wait(30)
            next(cluster.data[index].glob("checkpoint-*")).write_bytes(b"damaged")
        assert run(["status", "--json", f"--config={cluster.file}"]) == 1
        assert NO_MAJORITY_REMEDY in capsys.readouterr().out
        assert run(["cluster", "up", str(tmp_path)]) != 0
        assert NO_MAJORITY_REMEDY in capsys.readouterr().err
        lost = [f"{host}:{port}" for host, port in cluster.config.places[1:]]
        removing = start_stretto("member", "remove", *lost, f"--config={cluster.file}")
        line = removing.stderr.readline()
        assert (line.startswith("waiting"), NO_MAJORITY_REMEDY in line, removing.poll()) == (True, True, None)


@pytest.mark.thorough
def test_check_warns_of_a_missing_extension(tmp_path, capsys, monkeypatch):
    cluster = LocalCluster.create(tmp_path, loopback_config(1, "adaptive", STORE))
    monkeypatch.setattr("stretto.cli.check._EXTENSIONS", ["_not_built"])
    run(["check", f"--config={cluster.file}"])
    assert "install a C compiler" in capsys.readouterr().err
