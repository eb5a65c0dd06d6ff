"""Replicas keep only so many keys marked. Clients that wait or watch get no wrong reply from that."""

from contextlib import closing

import pytest
from gateways import gateway
from oracle import Connection

from stretto.cli.redis_clusters import LARGEST_REQUEST_BYTES, LARGEST_RESULT_BYTES
from stretto.redis.gateway import blocked
from stretto.redis.store import MAX_MARKED
from support.waiting import wait_for

pytestmark = pytest.mark.xdist_group("redis many marks")

MANY = [b"other %d" % number for number in range(MAX_MARKED)]


@pytest.fixture(scope="module")
def other(server):
    """A second gateway, which never tries a client again just because time has passed."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(blocked, "RETRY_SECONDS", 3_600)
        with gateway(server.cluster) as made:
            yield made


def forget_marks(server):
    with closing(Connection(server.port)) as watching:
        for command in ([b"WATCH", *MANY], [b"UNWATCH"], [b"WATCH", b"one more"]):
            watching.call(command)


@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.parametrize(
    ("blocking", "bringing"),
    [
        ("BLPOP none q 0", ["RPUSH q a b"]),
        ("BZPOPMIN q 0", ["ZADD q 1 a 2 b"]),
        ("XREAD BLOCK 0 STREAMS none s $ $", ["XADD s * a b"]),
        ("XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS s >", ["XADD s * a b"] * 2),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", ["DEL s"]),
    ],
)
def test_clients_are_woken_though_their_key_is_not_marked_any_more(server, other, client, blocking, bringing):
    client.xgroup_create("s", "g", mkstream=True)
    with closing(Connection(other.port)) as first, closing(Connection(other.port)) as second, other.client() as asking:
        for connection in (first, second):
            connection.send(blocking.encode().split())
        wait_for(lambda: asking.info("clients")["blocked_clients"] == 2)
        forget_marks(server)
        for command in bringing:
            client.execute_command(*command.split())
        wait_for(lambda: asking.info("clients")["blocked_clients"] == 0)
        assert first.reply()[1]
        assert second.reply()[1]


@pytest.mark.processes
@pytest.mark.parametrize("keys", [[*MANY, b"k"], [b"k", bytes(LARGEST_REQUEST_BYTES)]], ids=["many", "large"])
def test_exec_fails_after_a_watch_that_has_failed(server, client, keys):
    with closing(Connection(server.port)) as watching:
        assert watching.call([b"WATCH", *keys])[0] == "-"
        for count in (None, b"1"):
            for command in ([b"MULTI"], [b"INCR", b"k"], [b"EXEC"]):
                watching.call(command)
            assert client.get("k") == count


@pytest.mark.processes
@pytest.mark.thorough
def test_subscribers_are_disconnected_when_the_events_are_too_large(server, client):
    with closing(Connection(server.port)) as subscriber, closing(Connection(server.port)) as watching:
        subscriber.call([b"SUBSCRIBE", b"news"])
        for number in range(4):
            key = bytes([number]) * (LARGEST_RESULT_BYTES // 4)
            client.set(key, 1)
            watching.call([b"WATCH", key])
        client.flushall()
        wait_for(lambda: not client.pubsub_channels())
    with closing(Connection(server.port)) as subscriber:
        subscriber.call([b"SUBSCRIBE", b"news"])
        client.publish("news", "text")
        assert subscriber.reply()[1][-1] == ("$", b"text")
