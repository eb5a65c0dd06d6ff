"""A replica that can open no file while the members change waits for files, and does not exit."""

import resource
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from stretto.runtime.admin.metrics import metrics_or_none
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from support.waiting import wait_for


@pytest.mark.processes
@pytest.mark.thorough
def test_membership_change_resumes_when_files_can_be_opened(tmp_path, clusters):
    config = loopback_config(3, "adaptive", "stretto.core.state_machine:NullMachine", http=True)
    clusters.append(cluster := LocalCluster.create(tmp_path / "cluster", config))
    cluster.start()
    cluster.end(2)
    shutil.rmtree(cluster.data[2])
    pid = cluster.pid_files[1].pid()
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))  # not even a file that it closes frees a descriptor
    with ThreadPoolExecutor(1) as thread:
        replacing = thread.submit(cluster.replace, 2)
        wait_for(lambda: "membership change failed" in cluster.logs[1].read_text() or cluster.state(1) != "running", "no change")
        assert cluster.state(1) == "running", cluster.last_line(1)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
        replacing.result()
    wait_for(lambda: (metrics_or_none(cluster.config, 1) or {}).get("membership"), "it has not followed")
    assert cluster.pid_files[1].pid() == pid
