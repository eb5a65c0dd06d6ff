"""At an orderly stop, a checkpoint replaces the committed entries on a replica's disk."""

import pytest
from acting import MS

from stretto.catalog import protocol, protocol_names
from stretto.replication.messages import Request
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing.stage import Stage
from support.publishing_services import Shop

CODEC = ServiceCodec(Shop)
ORDER = CODEC.encode("order", ("tea",))


def cluster(name):
    stage = Stage(protocol(name), 1 if name == "unreplicated" else 3, lambda: ServiceMachine(Shop), durable=True)
    client = stage.client()
    assert [order(stage, client) for _ in range(3)] == [1, 2, 3]
    return stage, client


def order(stage, client):
    handle = stage.call(client, ORDER)
    stage.run(200 * MS)
    return CODEC.decode("order", stage.results[handle])


def stop_and_start(stage, is_killed=False):
    for index, replica in enumerate(stage.replicas):
        stage.crash(index)
        records = list(replica.final_records())
        if not is_killed:
            stage.ports[index].records = records
    stage.lose()
    for index in range(stage.config.n):
        stage.restart(index)


@pytest.mark.sampled
@pytest.mark.parametrize("name", protocol_names())
def test_an_idle_cluster_keeps_its_state_and_events_without_replaying_calls(name):
    stage, client = cluster(name)
    state, events = stage.replicas[0].state.snapshot(), stage.replicas[0].events.stored_history()
    assert len(events.events) == 3
    for _ in range(2):
        stop_and_start(stage)
        for replica in stage.replicas:
            assert not any(isinstance(record, Request) for record in replica.port.records)
            assert (replica.state.snapshot(), replica.events.stored_history()) == (state, events)
        stage.run(500 * MS)
    assert order(stage, client) == 4


@pytest.mark.sampled
@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("name", ["adaptive", "speculative", "nopaxos"])
def test_an_answered_call_that_is_not_committed_survives_the_stop(name, is_killed):
    stage, client = cluster(name)
    handle = stage.call(client, ORDER)
    stage.settle(lambda flight: handle not in stage.results)
    assert CODEC.decode("order", stage.results[handle]) == 4
    assert all(replica.state.committed < replica.state.log.last for replica in stage.replicas)
    stop_and_start(stage, is_killed)
    stage.run(500 * MS)
    assert order(stage, client) == 5
    assert [len(replica.events.history) for replica in stage.replicas] == [5, 5, 5]
