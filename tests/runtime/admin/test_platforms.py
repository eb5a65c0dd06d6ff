"""Replicas that differ in their Python or processor."""

import pytest

import stretto
from stretto.catalog import service_class
from stretto.cli.main import run
from stretto.runtime.admin.platforms import platform_difference
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from support.waiting import wait_for

SERVICE = """\
import os, stretto

class App(stretto.Service):
    @stretto.operation
    def processor(self) -> str:
        return os.uname().machine
"""


def test_a_replica_of_an_earlier_release_differs_from_none():
    assert platform_difference({0: "", 1: "a", 2: "a"}) == ""
    assert platform_difference({0: "", 1: "a", 2: "b"}).endswith("(replica 1: a, replica 2: b)")


@pytest.mark.processes
def test_status_and_a_diverged_replica_name_another_processor(tmp_path, monkeypatch, capsys):
    (tmp_path / "processor_app.py").write_text(SERVICE)
    (other := tmp_path / "other").mkdir()
    (other / "sitecustomize.py").write_text("import os\nos.uname = lambda real=os.uname(): os.uname_result((*real[:4], 'vax'))")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    config = loopback_config(3, "adaptive", "processor_app:App")
    with LocalCluster.create(tmp_path, config, lambda index: ("env", f"PYTHONPATH={tmp_path}" + f":{other}" * (index == 2))) as cluster:
        cluster.start()
        wait_for(lambda: run(["status"]) == 0, "the cluster is whole")
        assert "on vax), so a call" in "".join(capsys.readouterr())
        with stretto.connect(config, request_timeout_ms=30_000) as client:
            client.call(service_class(config.service).processor)
        assert cluster.pid_files[2].wait(60)
    assert "A likely cause is that the replicas differ in their Python or processor" in (tmp_path / "replica-2.log").read_text()
