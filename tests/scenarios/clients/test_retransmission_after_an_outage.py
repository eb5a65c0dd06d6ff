"""A client's retransmission timeout doubles while no replica replies. What becomes of it when they reply again."""

import pytest

from stretto.replication.messages import TimeReply
from support.timed_cluster import SECOND, Cluster

MILLISECOND = SECOND // 1000


def call_in_a_loop(cluster):
    """Returns the list that gets the time of each result."""
    client, answered_ns = cluster.clients[0], []

    def call_again(outcome):
        if type(outcome) is bytes:
            answered_ns.append(cluster.world.now_ns)
            cluster.world.stop()
        client.node.call(b"", call_again)

    client.submit(client.node.call, b"", call_again)
    return answered_ns


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["adaptive", "multipaxos"])
@pytest.mark.parametrize("down_s", [2, 4, 12])
def test_a_request_that_is_lost_after_an_outage_is_soon_sent_again(name, down_s, monkeypatch):
    cluster = Cluster(name, durability="disk")
    cluster.call()
    for machine in cluster.replicas:
        cluster.lifecycle.crash(machine)
    answered_ns = call_in_a_loop(cluster)
    cluster.run(down_s)
    node, lost = cluster.clients[0].node, []

    def lose_the_first(sent, transmit=node.transmit):
        if sent.transmissions == 1 and sent.request.operations and not lost:
            lost.append(sent.request)
        else:
            transmit(sent)

    monkeypatch.setattr(node, "transmit", lose_the_first)
    for machine in cluster.replicas:
        cluster.lifecycle.restart(machine)
    restarted_ns = cluster.world.now_ns
    while len(answered_ns) < 2:
        assert cluster.world.now_ns < restarted_ns + 10 * SECOND
        cluster.run(1)

    assert lost
    assert answered_ns[1] - restarted_ns < 0.6 * SECOND


@pytest.mark.parametrize(("round_trip_ms", "timeout_ms"), [(0, 20), (100, 220), (700, 640)])
def test_replicas_that_were_only_slow_keep_the_timeout_that_their_late_replies_justify(round_trip_ms, timeout_ms):
    pacing = Cluster().clients[0].node._pacing
    for _ in range(5):
        pacing.rto.double()
    pacing.note_outage()
    pacing.on_time_reply(round_trip_ms * MILLISECOND)
    pacing.on_time_reply(0)

    pacing.end_outage([])

    assert pacing.timeout_ns == timeout_ms * MILLISECOND


def test_a_client_with_rare_and_slow_calls_keeps_its_timeout_while_it_is_idle():
    cluster = Cluster()
    cluster.call()
    cluster.run(0.1)
    node = cluster.clients[0].node
    node._pacing.rto.double()
    cluster.run(3)
    assert not node._clock.is_known
    timeouts_ns = []
    node.on_sent = lambda *_: timeouts_ns.append(node._pacing.timeout_ns)

    cluster.call()

    assert timeouts_ns == [40 * MILLISECOND]


def test_a_client_forgets_its_timeout_when_the_time_comes_from_another_cluster():
    cluster = Cluster()
    cluster.call()
    node = cluster.clients[0].node
    for _ in range(7):
        node._pacing.rto.double()

    def timeout_after_a_reply_of(cluster_id):
        node.on_other_message(0, TimeReply(node.port.boot_ns, node.port.wall_ns, life=cluster_id))
        return node._pacing.timeout_ns

    assert timeout_after_a_reply_of(node._clock.progress.cluster_id) > SECOND
    assert timeout_after_a_reply_of(bytes(range(16))) == 20 * MILLISECOND
