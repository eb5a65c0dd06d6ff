"""Workers of 0.9 and of this release do jobs while the replicas are upgraded, and while the cluster version rises."""

from contextlib import closing

import pytest
from former import RELEASES, ROOT, source_of
from mixed_cluster import MixedCluster
from msgspec.structs import replace

import stretto
from stretto.batteries import Queues
from stretto.core.config import Timeouts
from stretto.runtime.admin.metrics import status_or_silent
from stretto.runtime.local.cluster import loopback_config
from support.waiting import wait_for

pytestmark = [pytest.mark.thorough, pytest.mark.processes, pytest.mark.own_python]

WORKERS = """
import asyncio, sys
import stretto
from stretto.batteries import work, work_async

def handle(job):
    if job.attempt == 1 and job.number % 5 == 0:
        raise OSError("the first attempt fails")
    with open("done", "a") as done:
        done.write(f"{job.number}\\n")

async def handle_async(job):
    handle(job)

async def main():
    async with stretto.connect_async("cluster.toml") as cluster, work_async(cluster, sys.argv[1] + " tasks", handle_async):
        await asyncio.to_thread(sys.stdin.read)

with stretto.connect("cluster.toml") as cluster, work(cluster, sys.argv[1] + " threads", handle, limit=2):
    asyncio.run(main())
"""


def test_no_job_is_lost_in_a_rolling_upgrade(tmp_path):
    old = source_of(RELEASES["0.9"], tmp_path)
    config = loopback_config(3, "adaptive", "stretto.batteries:Queues")
    config = replace(config, durability="disk", timeouts=Timeouts(request_timeout_ms=60_000))
    queues = [f"{release} {kind}" for release in ("old", "new") for kind in ("threads", "tasks")]
    (done := tmp_path / "done").touch()
    numbers = set()

    def put_jobs():
        numbers.update(client.call(Queues.put_job, queue, b"") for queue in queues * 5)

    def wait_for_jobs():
        put_jobs()
        wait_for(lambda: set(map(int, done.read_text().split())) == numbers, "all jobs are done")

    with closing(MixedCluster(tmp_path, config)) as cluster, stretto.connect(config) as client:
        cluster.bootstrap(old)
        cluster.spawn("old", old, "-c", WORKERS, "old")
        cluster.spawn("new", ROOT, "-c", WORKERS, "new")
        wait_for_jobs()
        for index in range(3):
            put_jobs()
            cluster.stop(index)
            put_jobs()
            cluster.start(index, ROOT)
            wait_for(lambda index=index: status_or_silent(config, index).in_service, f"replica {index} serves")
        put_jobs()
        wait_for(lambda: cluster.run(ROOT, "upgrade", "--cluster").returncode == 0, "the cluster version has risen")
        wait_for_jobs()
        assert [cluster.exit_status(name) for name in ("old", "new")] == [0, 0]
        assert [client.call(Queues.take_job, queue, 1) for queue in queues] == [60_000] * 4  # none is ready, leased or delayed
