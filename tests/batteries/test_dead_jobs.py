"""Dead jobs are logged once they are committed, and counted."""

from random import Random

import pytest

import stretto
from stretto.batteries import Locks, Queues, dead_jobs
from stretto.catalog import protocol
from stretto.core.monitored_service import service_metrics
from stretto.replication.messages import Request
from stretto.runtime.admin.prometheus import Exposition
from stretto.runtime.host.node_metrics import node_metrics
from stretto.services.codec import ServiceCodec
from stretto.services.service import newest
from stretto.testing import EmbeddedCluster
from stretto.testing.stage import Stage

CODEC = ServiceCodec(Queues)
LINE = "job 1 has failed 10 times, and is now in the queue 'mail/dead'"
TAKE = ("take_job", ("mail", 60_000))
UNTIL_LAST_ATTEMPT = [
    ("put_job", ("mail", b"")),
    TAKE,
    *(call for attempt in range(1, 10) for call in (("return_job", (1, attempt)), TAKE)),
]
MS = 1_000_000


class LateQueues(Queues):
    version = late_finish_since = 2


@pytest.fixture
def stage():
    stage = Stage(protocol("adaptive"), 3, lambda: newest(Queues), durable=True)
    stage.caller = stage.client()
    for call in UNTIL_LAST_ATTEMPT:
        stage.call(stage.caller, CODEC.encode(*call))
        stage.run(5 * MS)
    stage.run(100 * MS)
    return stage


def reporters(stage):
    return sorted(address for address, event, _ in stage.reports if event == LINE)


def test_each_replica_logs_a_dead_job_once_and_counts_it_after_a_restart(stage):
    stage.call(stage.caller, CODEC.encode("return_job", (1, 10)))
    stage.run(100 * MS)
    assert reporters(stage) == [0, 1, 2]
    stage.crash(2)
    restarted = stage.restart(2)
    stage.run(100 * MS)
    assert reporters(stage) == [0, 1, 2]
    assert "\nstretto_dead_jobs 1\n" in Exposition().text(node_metrics(restarted, True))


def test_a_move_that_is_rolled_back_is_not_logged(stage):
    stage.call(stage.caller, CODEC.encode("return_job", (1, 10)))
    stage.deliver(Request, to=2)
    assert service_metrics(stage.replicas[2].state.machine) == {"dead_jobs": 1}
    [late] = stage.waiting(Request, to=0)
    stage.crash(late.source)
    stage.lose()
    stage.call(stage.client(), CODEC.encode("finish_job", (1, 10)))
    stage.run(20 * MS, keep=lambda flight: flight.source != 2)
    stage.run(300 * MS)
    assert service_metrics(stage.replicas[2].state.machine) == {"dead_jobs": 0}
    assert reporters(stage) == []


@pytest.mark.parametrize(
    ("last_calls", "lines"),
    [
        pytest.param([], [LINE], id="the lease expires"),
        pytest.param([("return_job", (1, 10, 60_000))], [LINE], id="the renewed lease expires"),
        pytest.param([("return_job", (1, 10, 60_000)), ("finish_job", (1, 10))], [], id="renewed and finished"),
        pytest.param([("return_job", (1, 10)), ("take_job", ("mail/dead", 1_000))], [LINE], id="it fails in the dead queue too"),
    ],
)
def test_only_giving_up_a_job_is_logged(caplog, last_calls, lines):
    embedded = EmbeddedCluster(stretto.combine(Locks, Queues))
    with stretto.connect(embedded) as cluster:
        for method, arguments in UNTIL_LAST_ATTEMPT + last_calls:
            cluster.call(getattr(Queues, method), *arguments)
        embedded.advance(61)
        cluster.call(Queues.take_job, "mail", 1_000)
    assert caplog.messages == lines


def test_many_queues_are_counted_over_several_requests(monkeypatch):
    monkeypatch.setattr(dead_jobs, "QUEUES_PER_STEP", 2)
    machine = newest(Queues)
    for queue in ("", "a/dead", "a/dead", "a/dead\0", "b", "b/dead"):
        machine.execute(CODEC.encode("put_job", (queue, b"")), 1, 0)
    assert [service_metrics(machine)["dead_jobs"] for _ in range(3)] == [2, 2, 3]
    machine.execute(CODEC.encode("take_job", ("a/dead", 1_000)), 1, 0)
    machine.execute(CODEC.encode("finish_job", (2, 1)), 1, 0)
    assert [service_metrics(machine)["dead_jobs"] for _ in range(3)] == [3, 3, 2]


@pytest.mark.parametrize("service", [Queues, LateQueues])
@pytest.mark.parametrize("queues_per_step", [1, 2, 500])
def test_a_dead_job_counts_once_whether_it_is_ready_leased_or_delayed(monkeypatch, service, queues_per_step):
    monkeypatch.setattr(dead_jobs, "QUEUES_PER_STEP", queues_per_step)
    queues, random, machine, counts = ["a/dead", "b", "c/dead", "d/dead"], Random(1), newest(service), []
    for queue in queues:
        machine.execute(CODEC.encode("put_job", (queue, b"")), 1, 0)
    for now_ms in range(1, 40):
        call = CODEC.encode("take_job", (random.choice(["a/dead", "c/dead", "d/dead", "empty"]), random.randint(1, 8)))
        job = CODEC.decode("take_job", machine.execute(call, now_ms * MS, 0)[0])
        if not isinstance(job, int) and random.random() < 0.5:
            machine.execute(CODEC.encode("return_job", (job.number, job.attempt, random.randrange(5))), now_ms * MS, 0)
        counts.append(service_metrics(machine)["dead_jobs"])
    assert set(counts[5:]) == {3}


def test_retried_jobs_are_found_behind_many_delayed_ones(monkeypatch):
    monkeypatch.setattr(dead_jobs, "JOBS_PER_STEP", 2)
    machine = newest(Queues)
    for delay_ms, queue in enumerate(["a"] * 4 + ["a/dead"] * 3, 1):
        machine.execute(CODEC.encode("put_job", (queue, b"", 0, delay_ms)), 1, 0)
    assert [service_metrics(machine)["dead_jobs"] for _ in range(6)] == [0, 0, 2, 3, 3, 3]


def test_a_job_whose_last_attempt_renews_its_lease_is_not_counted():
    machine = newest(Queues)
    for call in [*UNTIL_LAST_ATTEMPT, ("return_job", (1, 10, 60_000))]:
        machine.execute(CODEC.encode(*call), 1, 0)
    assert service_metrics(machine) == {"dead_jobs": 0}


def test_a_service_without_queues_has_no_count():
    assert service_metrics(newest(Locks)) == {}
