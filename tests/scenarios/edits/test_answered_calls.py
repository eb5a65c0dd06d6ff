"""All replicas crash, and restart with a library that stores another fee. No answered call changes, at any replica."""

import pytest
from msgspec.structs import replace

from stretto import Service, SortedMap, catalog, operation
from stretto.core.protocol import Start
from stretto.replication.messages import Request
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import Stage
from support.books import give_keys

MS = 1_000_000
OLD_FEE, NEW_FEE = 1, 2
LIBRARY = {}


class Till(Service):
    def __init__(self) -> None:
        self.fees = SortedMap[str, int]()

    @operation
    def pay(self, order: str) -> None:
        self.fees[order] = LIBRARY["fee"]


CODEC = ServiceCodec(Till)


class World(Stage):
    """Replica 0 leads, and two clients have sessions."""

    def __init__(self, protocol):
        super().__init__(catalog.protocol(protocol), 3, lambda: ServiceMachine(Till), durable=True)
        self.config = replace(self.config, timeouts=replace(self.config.timeouts, restart_wait_ms=50))
        self.run(100 * MS)
        self.clients = self.client(), self.client()
        for client in self.clients:
            self.call(client, b"")
            self.run(100 * MS)

    def pay(self, order, client=0):
        return self.call(self.clients[client], CODEC.encode("pay", [order]))

    def answer_without(self, lagging, order):
        """Let a call complete that one replica never hears of. The other follower does not learn that it is committed."""
        handle = self.pay(order)
        while handle not in self.results:
            self.run(MS, lambda flight: flight.destination != lagging and handle not in self.results and not self._commits(flight))
        [follower] = {1, 2} - {lagging}
        assert [self.fees(replica) for replica in (lagging, follower)] == [{}, {order: OLD_FEE}]
        assert self.replicas[follower].state.committed < self.replicas[follower].state.log.last

    def _commits(self, flight):
        leader = self.replicas[0].state
        return flight.source == 0 and flight.destination < 3 and leader.committed == leader.log.last and bool(self.fees(0))

    def crash_and_edit(self):
        for replica in range(3):
            self.crash(replica)
        self.lose()
        LIBRARY["fee"] = NEW_FEE

    def restart(self, address):
        """As on a real host, a replica with data first asks its peers."""
        records = list(self.ports[address].records)
        return self._begin_again(address, Start(records=records, written=1 << 40 if records else None))

    def start(self, *replicas):
        """Restart these replicas, and wait until they serve with the same committed log."""
        for replica in replicas:
            self.restart(replica)
        self.run(1_500 * MS)
        states = [self.replicas[replica].state for replica in self.nodes.keys() & range(3)]
        assert len({(state.committed, state.log.last_hash) for state in states}) == 1

    def fees(self, replica):
        return dict(self.replicas[replica].state.machine.service.fees.items())


@pytest.fixture(autouse=True)
def old_library(monkeypatch):
    give_keys(monkeypatch)
    LIBRARY["fee"] = OLD_FEE


pytestmark = pytest.mark.thorough
every_path = pytest.mark.parametrize("protocol", ["adaptive", "multipaxos"])


@every_path
def test_a_leader_that_lacks_an_answered_call_takes_its_effect_from_a_vote(protocol):
    world = World(protocol)
    world.answer_without(1, "a")
    world.crash_and_edit()
    world.start(1, 2)
    assert world.replicas[1].group.is_leader
    assert [world.fees(1), world.fees(2)] == [{"a": OLD_FEE}] * 2


@every_path
def test_a_follower_that_lacks_an_answered_call_takes_its_effect_from_the_start_view(protocol):
    world = World(protocol)
    world.answer_without(2, "a")
    world.crash_and_edit()
    world.start(1, 2)
    assert world.replicas[1].group.is_leader
    assert [world.fees(1), world.fees(2)] == [{"a": OLD_FEE}] * 2


@every_path
def test_a_replica_that_lacks_a_committed_call_fetches_its_effect(protocol):
    world = World(protocol)
    world.answer_without(2, "a")
    world.crash_and_edit()
    world.start(0, 1)
    world.start(2)
    assert [*map(world.fees, range(3))] == [{"a": OLD_FEE}] * 3


@pytest.mark.parametrize("protocol", ["adaptive", "speculative"])
def test_a_late_replica_drops_its_effect_of_a_call_that_the_others_execute_after_the_edit(protocol):
    """The client repeats the request, so without the mark it would have the same hash in both logs."""
    world = World(protocol)
    handle = world.pay("a")
    world.deliver(Request, to=2)
    assert world.fees(2) == {"a": OLD_FEE}
    world.crash_and_edit()
    world.start(0, 1)
    world.start(2)
    assert handle in world.results
    assert [*map(world.fees, range(3))] == [{"a": NEW_FEE}] * 3


def test_a_late_replica_drops_its_effect_of_a_call_that_the_merge_has_moved():
    """The voters have [a] and [b], and the late replica has [a, b]. The merge gives that order too, so the mark must precede b."""
    world = World("adaptive")
    for client, (order, replica) in enumerate((("a", 0), ("b", 1))):
        world.pay(order, client)
        world.deliver(Request, to=replica)
        world.deliver(Request, to=2)
        world.lose()
    assert world.fees(2) == {"a": OLD_FEE, "b": OLD_FEE}
    world.crash_and_edit()
    world.start(0, 1)
    world.start(2)
    assert [*map(world.fees, range(3))] == [{"a": OLD_FEE, "b": NEW_FEE}] * 3


def test_a_restarted_leader_executes_nothing_in_its_old_view_even_if_no_peer_names_a_view():
    """One peer has lost its disk, and the other is late. That one has executed the repeated request with the old code."""
    world = World("adaptive")
    handle = world.pay("a")
    world.deliver(Request, to=2)
    world.crash_and_edit()
    world.ports[1].records.clear()
    world.restart(0)
    world.restart(1)
    world.run(3_000 * MS)
    world.start(2)
    assert handle in world.results
    assert [*map(world.fees, range(3))] == [{"a": OLD_FEE}] * 3
