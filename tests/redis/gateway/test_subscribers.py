"""A subscriber gets the messages between the command that begins its subscription and the replies that end or test it."""

import asyncio
from contextlib import closing
from random import Random
from types import SimpleNamespace

import pytest
from gateways import config_of, gateway, serving
from oracle import Connection

from stretto.core.config import ClusterConfig
from stretto.core.errors import StrettoError
from stretto.redis.gateway.server import Gateway
from stretto.redis.store import RedisStore
from stretto.runtime.net.users import with_password
from stretto.services.service import newest
from support.resp import Transport

pytestmark = pytest.mark.xdist_group("redis subscribers")


@pytest.fixture(scope="module")
def gateways(tmp_path_factory):
    with serving(config_of(1, protocol="unreplicated"), tmp_path_factory.mktemp("redis")) as first, gateway(first.cluster) as second:
        yield first, second


@pytest.mark.processes
@pytest.mark.parametrize("protocol", [b"2", b"3"])
@pytest.mark.parametrize(
    ("kind", "later"),
    [(b"", b"UNSUBSCRIBE"), (b"P", b"PUNSUBSCRIBE"), (b"S", b"SUNSUBSCRIBE"), (b"", b"PING"), (b"", b"RESET"), (b"", b"QUIT")],
)
def test_no_command_overtakes_a_message(gateways, protocol, kind, later):
    for number in range(10):
        with closing(Connection(gateways[0].port)) as reader, closing(Connection(gateways[number % 2].port)) as writer:
            reader.call([b"HELLO", protocol])
            reader.call([kind + b"SUBSCRIBE", b"news"])
            writer.call([b"SPUBLISH" if kind == b"S" else b"PUBLISH", b"news", b"last words"])
            assert reader.call([later])[1][-1] == ("$", b"last words")
            assert "last words" not in str(reader.reply())


@pytest.mark.processes
def test_subscribers_are_killed_by_their_type_in_any_case(gateways):
    with closing(Connection(gateways[1].port)) as reader:
        reader.call([b"SUBSCRIBE", b"news"])
        assert gateways[1].client().client_kill_filter(_type="PUBSUB") == 1


class Shuffling(Gateway):
    """A gateway whose calls a store executes in any order. It has no feed of events."""

    def __init__(self, seed=0):
        self.calls, self.store, self.random = [], newest(RedisStore), Random(seed)
        host = SimpleNamespace(call=lambda operation, done, reads: self.calls.append((operation, done)))
        super().__init__(host, None, ClusterConfig(()), with_password(None))
        self.backend.events._subscribe = self._subscribe

    def _subscribe(self, *_):
        raise OSError("too many open files")

    def connect(self, *chunks):
        client = self.new_client()
        client.connection_made(Transport())
        for chunk in chunks:
            client.data_received(chunk + b"\r\n")
        return client

    async def settle(self):
        for _ in range(100):
            await asyncio.sleep(0)
            if self.calls and self.random.random() < 0.5:
                operation, done = self.calls.pop(self.random.randrange(len(self.calls)))
                done(self.store.execute(operation, 0, 0)[0])


@pytest.mark.sampled
@pytest.mark.parametrize("before", [[], [b"SUBSCRIBE a"] * 200, [b"SUBSCRIBE news", b"UNSUBSCRIBE", b"PING"]], ids=len)
@pytest.mark.parametrize("kind", [b"", b"P", b"S"])
def test_no_message_overtakes_an_unconfirmed_subscription(before, kind):
    async def scenario(seed):
        gateway, publish = Shuffling(seed), b"SPUBLISH" if kind == b"S" else b"PUBLISH"
        reader = gateway.connect(publish + b" news early")
        await gateway.settle()
        for command in [*before, kind + b"SUBSCRIBE news"]:
            reader.data_received(command + b"\r\n")
        writer = gateway.connect(publish + b" news late")
        await gateway.settle()
        return writer._transport.written, b"early" in reader._transport.written, b"late" in reader._transport.written

    for seed in range(10):
        assert asyncio.run(scenario(seed)) == (b":1\r\n", False, True), seed


@pytest.mark.parametrize("end", ["gone", "failed"])
def test_a_read_waits_for_a_subscription_however_that_ends(end):
    async def scenario():
        gateway = Shuffling()
        subscriber, reader = gateway.connect(b"SUBSCRIBE news"), gateway.connect(b"EXISTS key")
        await asyncio.sleep(0)
        assert len(gateway.calls) == 1
        if end == "gone":
            subscriber.connection_lost(None)
        else:
            gateway.calls.pop()[1](StrettoError("no reply"))
        await gateway.settle()
        assert (reader._transport.written, bool(gateway.shared.subscriptions)) == (b":0\r\n", False)

    asyncio.run(scenario())


def test_a_write_that_was_given_up_behind_a_subscription_is_not_sent(monkeypatch):
    async def scenario():
        gateway = Shuffling()
        gateway.connect(b"SUBSCRIBE news")
        gateway.connect(b"INCR count")._has_ended = True
        repeated = gateway.connect(b"INCR count")
        await gateway.settle()
        return repeated._transport.written

    monkeypatch.setattr("stretto.redis.gateway.connection.GIVEN_UP_SECONDS", 0)
    assert asyncio.run(scenario()) == b":1\r\n"
