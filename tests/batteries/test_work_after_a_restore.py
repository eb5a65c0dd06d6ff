"""A handler runs on while its cluster is replaced."""

import shutil
import subprocess
import sys
import threading

import pytest

import stretto
from stretto.batteries import Job, Queues, work
from support.waiting import wait_for

pytestmark = [pytest.mark.thorough, pytest.mark.processes]


@pytest.fixture
def run(tmp_path):
    def run(*words):
        done = subprocess.run([sys.executable, "-m", "stretto", *words], cwd=tmp_path, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, done.stderr

    run("cluster", "init", "--replicas", "1", "--service", "stretto.batteries:Queues")
    run("cluster", "up")
    yield run
    run("cluster", "down")


@pytest.mark.release
@pytest.mark.parametrize("restores", [True, False], ids=["restored", "bootstrapped again"])
def test_a_stale_attempt_finishes_no_job_of_the_new_cluster(run, tmp_path, caplog, restores):
    """A restore issues no number again. A cluster that begins empty does, so there only the worker's check of the cluster helps."""
    begun, proceeds, file = [], threading.Event(), tmp_path / "cluster.toml"
    run("backup", "make", "empty.backup")
    with (
        stretto.connect(file, request_timeout_ms=60_000) as stale,
        work(stale, "old", lambda job: (begun.append(job), proceeds.wait(300)), timeout=300),
    ):
        stale.call(Queues.put_job, "old", b"")
        wait_for(lambda: begun, "the handler has begun")
        run("cluster", "down")
        shutil.rmtree(tmp_path / "replica-0.data")
        run("cluster", "up", *["--restore", "empty.backup"] * restores)
        with stretto.connect(file, request_timeout_ms=60_000) as fresh:
            number = fresh.call(Queues.put_job, "new", b"")
            assert fresh.call(Queues.take_job, "new", 3_600_000) == Job(number, "new", b"", attempt=1)
            assert (number == begun[0].number) != restores
            proceeds.set()
            wait_for(lambda: "may run again: ClusterReset" in caplog.text, "the stale attempt has ended")
            if restores:
                assert not fresh.call(Queues.finish_job, begun[0].number, 1)
            assert fresh.call(Queues.finish_job, number, 1)
