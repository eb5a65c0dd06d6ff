"""From cluster version 7 on, no two operations have the same seed, whatever time and entropy their clients send."""

from dataclasses import replace
from random import Random

import pytest

from stretto import Service, SortedSet, operation
from stretto.catalog import protocol, protocol_names
from stretto.core.cluster_version import Since
from stretto.replication.messages import CONFIGURATION, OPEN_SESSION, Configuration, Request
from stretto.replication.rsm.config_entries import encode_configuration
from stretto.replication.rsm.schema import with_schema
from stretto.replication.rsm.sessions import session_from_results
from stretto.replication.rsm.state import ReplicatedState
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import local
from stretto.testing.stage import Stage

MS = 1_000_000


class Tickets(Service):
    def __init__(self) -> None:
        self.sold = SortedSet[bytes]()

    @operation
    def sell(self) -> bytes:
        self.sold.add(ticket := self.random.randbytes(16))
        return ticket


CODEC = ServiceCodec(Tickets)
SELL = CODEC.encode("sell")


def configure(state, cluster_version):
    configuration = encode_configuration(with_schema(Configuration(1, 10, cluster_version=cluster_version), state.machine))
    state.append(Request(0, CONFIGURATION, state.log.last + 1, 0, 0, (configuration,)))
    state.commit_up_to(state.log.last)


def state_at(cluster_version):
    state = ReplicatedState(ServiceMachine(Tickets), 10, 1_000)
    state.set_cluster_id(b"c" * 16)
    configure(state, cluster_version)
    return state


def sell(state, client):
    """Sell two tickets in one request, which always has the same time and entropy."""
    session = session_from_results(state.append(Request(client, OPEN_SESSION, client, 0, 0, ())))
    return [CODEC.decode("sell", result) for result in state.append(Request(client, session, 1, 0, 7, (SELL, SELL)))]


def test_equal_requests_draw_other_numbers_from_the_rise_on():
    state = state_at(Since.UNIQUE_SEEDS - 1)
    before = sell(state, 1001)
    assert (before[0], sell(state, 1002)) == (Random(7).randbytes(16), before)
    configure(state, Since.UNIQUE_SEEDS)
    assert len({*before, *sell(state, 1003), *sell(state, 1004)}) == 6


def test_a_rollback_and_a_replay_draw_the_same_numbers():
    state = state_at(Since.UNIQUE_SEEDS)
    tickets = sell(state, 1001)
    state.roll_back_to(1)
    assert sell(state, 1001) == tickets
    assert state.replayed(ServiceMachine(Tickets)).machine.snapshot() == state.machine.snapshot()


def test_a_restored_cluster_keeps_its_tickets_and_draws_from_its_own_log():
    previous = state_at(Since.UNIQUE_SEEDS)
    tickets = sell(previous, 1001)
    state = ReplicatedState(ServiceMachine(Tickets), 10, 1_000)
    state.set_cluster_id(b"d" * 16)
    state.begin_with(previous.cluster_id, previous.records())
    tickets += sell(state, 1001) + sell(state, 1002)
    assert (len(set(tickets)), sorted(state.machine.service.sold)) == (6, sorted(tickets))


def test_the_rise_reads_no_data(monkeypatch):
    state = state_at(Since.UNIQUE_SEEDS - 1)
    sell(state, 1001)
    state.checkpoint.is_read = False  # as with most checkpoints of a large state
    monkeypatch.delattr(ServiceMachine, "normalize")
    monkeypatch.delattr(ReplicatedState, "_digest_state")
    configure(state, Since.UNIQUE_SEEDS)
    assert (state.configuration.cluster_version, state.has_write_digest) == (Since.UNIQUE_SEEDS, True)
    assert (state.checkpoint.is_read, state.checkpoints.upgrade_written) == (False, 0)


class Cluster(Stage):
    def _begin(self, index, start):
        return super()._begin(index, replace(start, cluster_version=Since.UNIQUE_SEEDS))


@pytest.mark.parametrize("name", protocol_names())
def test_replicas_and_their_replays_draw_the_same_numbers(name):
    """Some requests take the shortcut in C, which executes them before they are in the log. A replay never does."""
    cluster = Cluster(protocol(name), protocol(name).max_replicas or 3, lambda: ServiceMachine(Tickets), durable=True)
    cluster.run(50 * MS)
    client, tickets = cluster.client(), []
    for _ in range(5):
        handle = cluster.call(client, SELL)
        cluster.run(20 * MS)
        tickets.append(CODEC.decode("sell", cluster.results[handle]))
    for replica in cluster.replicas[: cluster.config.n]:
        for state in replica.state, replica.state.replayed(ServiceMachine(Tickets)):
            assert sorted(state.machine.service.sold) == sorted(tickets)


def test_a_local_service_has_more_than_32_bits(monkeypatch):
    monkeypatch.setattr(Random, "getrandbits", lambda self, bits, draw=Random.getrandbits: draw(self, bits) >> 32 << 32)
    tickets = local(Tickets)
    assert tickets.sell() != tickets.sell()
