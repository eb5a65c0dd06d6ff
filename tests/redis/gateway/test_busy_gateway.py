"""What other clients do at the same moment takes nothing from a client."""

import time
from contextlib import closing

import pytest
from oracle import Connection

from stretto.redis.data.keyspace import MAX_EXPIRED
from stretto.redis.store import ENOUGH_REPLY_BYTES

pytestmark = pytest.mark.xdist_group("redis busy gateway")


@pytest.fixture
def client(client):
    client.config_set("notify-keyspace-events", "Ex")
    return client


def behind_a_large_reply(server, client, command):
    """The reply to a command that shares its request with one whose reply fills the size limit."""
    client.set("large", bytes(ENOUGH_REPLY_BYTES))
    with closing(Connection(server.port)) as first, closing(Connection(server.port)) as second:
        first.call([b"PING"])
        second.call([b"PING"])
        client.client_pause(60_000)
        first.send([b"GETDEL", b"large"])
        second.send(command.split())
        client.client_id()
        client.client_unpause()
        first.reply()
        return second.reply()


@pytest.mark.processes
@pytest.mark.parametrize("kind", [b"", b"S"])
def test_a_message_behind_a_large_reply_is_published(server, client, kind):
    with closing(Connection(server.port)) as reader:
        reader.call([kind + b"SUBSCRIBE", b"news"])
        reply = behind_a_large_reply(server, client, kind + b"PUBLISH news text")
        assert reader.call([b"PING"])[1][-1] == ("$", b"text")
        assert reply == (":", b"1")


@pytest.mark.processes
def test_a_setting_behind_a_large_reply_is_read(server, client):
    assert behind_a_large_reply(server, client, b"CONFIG GET notify-keyspace-events")[1][-1] == ("$", b"xE")


@pytest.mark.processes
@pytest.mark.thorough
def test_keys_expire_faster_than_the_writes_of_clients_remove_them(server, client):
    keys, writes = 50 * MAX_EXPIRED, 0
    client.eval("for key = 1, ARGV[1] do redis.call('SET', key, 1, 'PX', 1) end", 0, keys)
    while client.info("keyspace").get("db0"):
        client.delete("other")
        writes += 1
        time.sleep(0.2)
    assert writes < 40
