"""Two of three replicas restart together. They wait for the third, and say so."""

import pytest
from msgspec.structs import replace

from stretto.cli.main import run
from stretto.core.config import Timeouts
from stretto.runtime.local import cluster as local
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from support.waiting import wait_for


@pytest.mark.processes
@pytest.mark.thorough
def test_the_wait_is_named_by_the_log_status_and_cluster_up(tmp_path, capsys, monkeypatch):
    config = loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore", durability="disk")
    with LocalCluster.create(tmp_path, replace(config, timeouts=Timeouts(restart_wait_ms=600_000))) as cluster:
        cluster.start()
        cluster.stop()
        for index in (0, 1):
            cluster.restart(index)
        wait_for(lambda: all('"awaited":[2]' in log.read_text() for log in cluster.logs[:2]), "both logs name replica 2")
        assert run(["status", "--config", str(cluster.file)]) == 1
        said = " ".join(capsys.readouterr().out.split())
        assert ("s more for replica 2" in said, "rescue" in said) == (True, False)

        lines = []

        def tell(line):
            """Start the third replica only after the command's usual time limit."""
            lines.append(line)
            if len(lines) == 4:
                monkeypatch.undo()
                cluster.restart(2)

        monkeypatch.setattr(local, "TELL_SECONDS", 0.5)
        cluster.await_running(tell)
        assert lines[0].startswith("waiting for replica 0, which waits ")
        assert not any('"event":"trusts its disk"' in log.read_text() for log in cluster.logs)
