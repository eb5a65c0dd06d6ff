"""The dashboard's rates agree with the calls that clients make."""

import pytest

from stretto.apps.kv import KeyValueStore
from stretto.catalog import protocol
from stretto.dashboard.history import History, Latencies
from stretto.replication.messages import OPEN_SESSION, Request
from stretto.replication.rsm.state import ReplicatedState
from stretto.runtime.host.node_metrics import node_metrics
from stretto.runtime.local.cluster import loopback_config
from stretto.services.codec import ServiceCodec
from stretto.services.service import newest
from stretto.testing.stage import Stage

MS = 1_000_000
CONFIG = loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore")
CODEC = ServiceCodec(KeyValueStore)
PUT, GET = CODEC.encode("put", [b"a", b"b"]), CODEC.encode("get", [b"a"])


@pytest.fixture
def stage():
    stage = Stage(protocol("adaptive"), 3, lambda: newest(KeyValueStore))
    stage.run(50 * MS)
    return stage


def rates(stage, load):
    """The writes and reads that the dashboard shows if `load()` takes a second."""
    history = History(CONFIG)
    for second, work in enumerate([lambda: None, load]):
        work()
        stage.run(50 * MS)
        metrics = [node_metrics(replica, True) | {"uptime_s": second} for replica in stage.replicas]
        members = [{"index": index, "address": f"h:{index}", "state": "running", "metrics": each} for index, each in enumerate(metrics)]
        history.add(second, CONFIG, members, Latencies())
    return history.rows[-1].writes, history.rows[-1].reads


def call_in_turn(stage, client, operations, reads=False):
    for operation in operations:
        stage.call(client, operation, reads)
        stage.run(5 * MS)


def test_new_session_is_no_write(stage):
    assert rates(stage, lambda: [call_in_turn(stage, stage.client(), [PUT]) for _ in range(4)]) == (4, 0)


def test_query_is_one_read_with_or_without_the_log(stage):
    client = stage.client()
    assert rates(stage, lambda: call_in_turn(stage, client, [PUT, GET, GET, b""])) == (1, 2)
    assert rates(stage, lambda: [stage.call(client, operation) for operation in (PUT, GET, GET, GET, PUT)]) == (2, 3)
    assert rates(stage, lambda: call_in_turn(stage, client, [GET] * 3, reads=True)) == (0, 3)


def test_failed_query_that_goes_through_the_log_is_one_read(stage):
    client = stage.client()
    call_in_turn(stage, client, [PUT])

    def read():
        stage.call(client, GET, reads=True)
        stage.run(200 * MS, keep=lambda flight: type(flight.message).__name__ != "QueryReply")

    assert rates(stage, read) == (0, 1)
    assert [stage.replicas[0].metrics()["queries"], stage.replicas[0].state.machine.logged_queries] == [1, 1]


def test_session_that_is_rolled_back_is_not_counted_twice():
    state, opening = ReplicatedState(newest(KeyValueStore), 10, 1_000), Request(5, OPEN_SESSION, 1, 0, 0, ())
    state.set_cluster_id(bytes(16))
    state.append(opening)
    state.roll_back_to(0)
    state.append(opening)
    assert state.control_entries == state.operations == 1
