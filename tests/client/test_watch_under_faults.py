"""Watchers never step back under random faults, and have the final value two seconds after those end."""

from contextlib import closing
from itertools import pairwise
from random import Random

import pytest

from stretto import OperationSkipped
from stretto.batteries import Records
from stretto.core.config import Timeouts
from stretto.lab.simulation.faults.base import Strength
from support.simulated_watchers import MS, Tally, WatchedCluster, encoded

FREQUENCIES = dict.fromkeys(("loss", "duplication", "reordering", "partition", "one_way_partition", "kill"), 0.01)
FREQUENCIES |= dict.fromkeys(("deaf", "restart", "slow_disk", "member"), 0.1)
"""The usual frequencies suit runs of milliseconds. With them, hardly a write would complete in seconds."""
KEYS, TRIGGER = 3, 99
FAULTS_S, BOUND_S = 3, 2
"""The time of the faults, without that of the endless query; and the time after them by which the watchers have caught up."""


def draw_write(random):
    if random.random() < 0.1:
        return encoded("write_record", "brief", b"x", None, random.randrange(100, 1_500))
    return encoded("add", random.randrange(KEYS))


@pytest.mark.grid(in_ci=3)
@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(30))
def test_watchers_never_step_back_and_get_the_final_value(monkeypatch, seed):
    """The test's ID has the seed, so running that ID replays a failure."""
    random = Random(seed)
    name = ("adaptive", "adaptive", "speculative", "multipaxos")[seed % 4]
    strengths = {fault: Strength(frequency, duration=random.choice((1, 5))) for fault, frequency in FREQUENCIES.items()}
    settings = {"faults": tuple(strengths), "strengths": strengths, "durability": "disk", "timeouts": Timeouts(restart_wait_ms=200)}
    with closing(WatchedCluster(monkeypatch, draw_write, name, seed=seed, think_ns=50 * MS, **settings)) as cluster:
        calls = [(method, key) for method in (Tally.count, Tally.parity) for key in range(KEYS)]
        calls += [(Tally.slow, 0), (Records.read_record, "brief")]
        watchers = [(call, cluster.watch(*call, client=client)) for call in calls for client in (0, 1)]
        endless = cluster.watch(Tally.endless, TRIGGER)
        cluster.simulation.load.begin(1_000_000)
        for _ in range(10):
            cluster.run(FAULTS_S / 20)
            call = random.choice(calls)
            watchers.append((call, cluster.watch(*call, client=random.randrange(2))))
        for _ in range(80):  # the endless query is one of the faults: it stalls all calls until it is skipped
            if endless and isinstance(endless[-1], OperationSkipped):
                break
            cluster.start(Tally.add, TRIGGER)
            cluster.run(0.5)
        cluster.run(FAULTS_S / 2)
        cluster.simulation.load.end()
        cluster.simulation._faults.heal()
        cluster.run(BOUND_S)

        seen = [(call, list(values)) for call, values in watchers]
        assert isinstance(endless[-1], OperationSkipped)
        assert sum(cluster.simulation._faults.injected.values()) > 10
        assert cluster.call(Tally.count, 0) > 0
        final = {call: cluster.call(*call) for call in calls}
        for call, values in seen:
            assert values[-1:] == [final[call]], call
            assert all(earlier != later for earlier, later in pairwise(values)), call
            if call[0] is not Tally.parity:
                numbers = [getattr(value, "version", value) for value in values if value is not None]
                assert numbers == sorted(set(numbers)), call
        for replica in cluster.replicas:
            replica.watches.check_invariants()
