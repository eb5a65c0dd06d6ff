"""A burst of 1 MB values over links of limited bandwidth: votes stay small, and large messages are not sent again while they travel."""

from collections import Counter

import pytest
from acting import MS
from msgspec.msgpack import encode

from stretto.catalog import protocol
from stretto.core.config import Limits
from stretto.lab.simulation.run import Simulation
from stretto.lab.simulation.spec import SimulationSpec
from stretto.replication.messages import Prepare

MB = 1_000_000
CALLS = 24


class Burst:
    """Three replicas. Large messages between two of them queue, as in a TCP connection, and datagrams overtake them."""

    def __init__(self, name, megabytes_a_second):
        spec = SimulationSpec(name, clients=CALLS, sessions=CALLS, limits=Limits(max_request_bytes=6 * MB), checks=False)
        self.simulation = Simulation(spec, protocol(name))
        self.world = self.simulation.world
        self.sent = Counter()  # bytes, by type of message
        self.results = []
        self._ns_per_byte = 1_000 // megabytes_a_second
        self._free_ns = Counter()
        self._transmit, self.world.transmit = self.world.transmit, self._queue
        self.clients = [machine for address, machine in self.world.machines.items() if address >= 3]
        self.call(b"", CALLS)
        self.wait(1_000 * MS)

    def _queue(self, source, destination, messages, leaves_ns):
        for message in messages:
            link, time_ns = (source, destination), leaves_ns
            if source < 3 and (size := len(encode(message))) >= MB:
                self.sent[type(message)] += size
                time_ns = self._free_ns[link] = max(leaves_ns, self._free_ns[link]) + size * self._ns_per_byte
            self._transmit(source, destination, [message], time_ns)

    def call(self, operation, count):
        self.results = [None] * count
        for index, machine in enumerate(self.clients[:count]):
            machine.submit(machine.node.call, operation, lambda result, index=index: self.results.__setitem__(index, result))

    def run(self, duration_ns):
        self.world.run(self.world.now_ns + duration_ns, 1_000_000)

    def wait(self, timeout_ns):
        deadline_ns = self.world.now_ns + timeout_ns
        while None in self.results and self.world.now_ns < deadline_ns:
            self.run(10 * MS)
        assert set(self.results) == {b""}


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["adaptive", pytest.param("multipaxos-batched", marks=pytest.mark.thorough)])
def test_each_value_is_sent_to_each_follower_about_once(name):
    burst = Burst(name, 25)
    view = burst.world.machines[0].node.view
    burst.call(bytes(MB), CALLS)
    burst.wait(3_000 * MS)
    assert burst.sent[Prepare] < 1.2 * 2 * CALLS * MB
    assert burst.world.machines[0].node.view == view


@pytest.mark.thorough
@pytest.mark.parametrize("megabytes_a_second", [10, pytest.param(25, marks=pytest.mark.thorough)])
def test_a_view_change_during_the_burst_ends(megabytes_a_second):
    burst = Burst("adaptive", megabytes_a_second)
    burst.world.machines[0].crash()
    burst.call(bytes(MB), CALLS)
    burst.wait(5_000 * MS)


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["adaptive", "speculative", "fastpaxos"])
def test_a_request_may_be_larger_than_the_bound_on_uncommitted_bytes(name):
    burst = Burst(name, 100)
    burst.call(bytes(6 * MB), 2)
    burst.wait(2_000 * MS)
