"""Delayed jobs of other queues do not keep an idle worker calling `take_job`."""

from random import Random
from types import SimpleNamespace

import pytest

from stretto.batteries import Job, Queues
from stretto.batteries.queues import try_take
from stretto.core.cluster_version import Since
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine

MS = 1_000_000
ROUND_TRIP_NS = MS // 2
BEFORE, AFTER = Since.FEWER_POLLS - 1, Since.FEWER_POLLS
CODEC = ServiceCodec(Queues)


class World:
    """The queues in virtual time."""

    def __init__(self, cluster_version):
        self.machine, self.now_ns = ServiceMachine(Queues), 0
        self.machine.set_cluster_version(cluster_version)

    def call(self, method, *arguments):
        return CODEC.decode(method, self.machine.execute(CODEC.encode(method, arguments), self.now_ns, 0)[0])

    def put(self, queue, *delays_ms):
        for delay_ms in delays_ms:
            self.call("put_job", queue, b"", 0, delay_ms)

    def take(self, queue="mine"):
        return self.call("take_job", queue, 60_000)

    def poll(self, until_ms):
        """Act as a worker of the queue "mine". Returns the number of its calls, and the times at which it got a job."""
        calls, starts_ns = 0, []
        while self.now_ns < until_ms * MS:
            calls, taken = calls + 1, self.take()
            if isinstance(taken, Job):
                starts_ns.append(self.now_ns)
            self.now_ns += ROUND_TRIP_NS + (0 if isinstance(taken, Job) else pause_ns(taken))
        return calls, starts_ns


def pause_ns(wait_ms):
    return round(try_take(SimpleNamespace(life=1, call=lambda *call: wait_ms), "mine", 10)[1] * 1e9)


def busy_world(cluster_version, seconds, seed=0):
    """A thousand jobs a second become due at random times, in a queue that nobody serves."""
    world, random = World(cluster_version), Random(seed)
    world.put("other", *(random.randint(1, 1_000 * seconds) for _ in range(1_000 * seconds)))
    return world


@pytest.mark.parametrize(("cluster_version", "fewest", "most"), [(BEFORE, 60, 200), (AFTER, 8, 10)])
def test_polls_of_an_idle_worker_in_a_second(cluster_version, fewest, most):
    """A worker also looks at its dead queue, twice a second at most."""
    calls, _ = busy_world(cluster_version, 1).poll(1_000)
    assert fewest <= calls <= most


@pytest.mark.thorough
def test_a_due_job_waits_no_longer_than_a_pause():
    world, due_ms = busy_world(AFTER, 4), range(100, 3_800, 137)
    world.put("mine", *due_ms)
    _, starts_ns = world.poll(4_000)
    assert all(0 < start_ns - due * MS <= pause_ns(2) + 2 * ROUND_TRIP_NS for start_ns, due in zip(starts_ns, due_ms, strict=True))


@pytest.mark.parametrize("cluster_version", [BEFORE, AFTER])
def test_a_due_job_starts_at_once_amid_an_even_stream(cluster_version):
    """Here no gap makes a worker pause, unless `take_job` tells it to."""
    world = World(cluster_version)
    world.put("other", *range(1, 400))
    world.put("mine", 300)
    _, (start_ns,) = world.poll(400)
    assert start_ns <= 302 * MS


@pytest.mark.parametrize(
    ("other_ms", "mine_ms", "before", "after"),
    [
        pytest.param([11], [], 1, 2, id="another queue's job is next"),
        pytest.param([11], [135], 1, 2, id="its own is after the pause"),
        pytest.param([10], [134], 1, 1, id="its own is within the pause"),
        pytest.param([11] * 201, [12], 1, 1, id="too many to look at"),
        pytest.param([17], [], 7, 7, id="nothing is within a millisecond"),
        pytest.param([1] * 200, [], 1, 60_000, id="the rounds suffice"),
        pytest.param([1] * 201, [], 1, 1, id="a job stays overdue"),
    ],
)
def test_the_wait_that_take_job_returns(other_ms, mine_ms, before, after):
    for cluster_version, wait_ms in (BEFORE, before), (AFTER, after):
        world = World(cluster_version)
        world.put("other", *other_ms)
        world.put("mine", *mine_ms)
        world.now_ns = 10 * MS
        assert world.take() == wait_ms


def test_the_rounds_end_with_the_first_job_of_the_queue():
    world = World(AFTER)
    world.put("other", *[1] * 25, *[3] * 25)
    world.put("mine", 2)
    world.now_ns = 10 * MS
    assert world.take().queue == "mine"
    assert world.call("count_jobs", "other") == 29
