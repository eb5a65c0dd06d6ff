"""A gateway's replies about other clients hold while their commands are under way."""

import asyncio
import time
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest
from oracle import Connection

from stretto.core.config import ClusterConfig
from stretto.core.errors import RequestTimeout
from stretto.redis.gateway.server import Gateway
from stretto.runtime.net.users import with_password
from support.resp import Transport
from support.waiting import wait_for

pytestmark = pytest.mark.xdist_group("redis fences")

LARGE = bytes(20_000)


@pytest.fixture
def connect(server):
    with ExitStack() as stack:
        yield lambda: stack.enter_context(closing(Connection(server.port)))


def at_once(client, *batches):
    """Let the gateway take the commands of these connections without a break, in the order in which they have connected."""
    for connection, *_ in batches:
        connection.call([b"PING"])
    client.client_pause(60_000)
    for connection, *commands in batches:
        for command in commands:
            connection.send(command)
    for _ in range(3):
        client.client_id()
    client.client_unpause()


@pytest.mark.processes
@pytest.mark.parametrize("fence", [b"CLIENT KILL ID writer", b"CLIENT PAUSE 60000 WRITE"])
def test_a_write_under_way_does_not_take_effect_behind_a_fence(client, connect, fence):
    writer, admin = connect(), connect()
    command = fence.replace(b"writer", writer.call([b"CLIENT", b"ID"])[1]).split()
    at_once(client, (writer, [b"SET", b"key", LARGE]), (admin, [b"UNWATCH"], command, [b"EXISTS", b"key"]))
    answers = [admin.reply() for _ in range(3)]
    client.client_unpause()
    assert answers[-1] == (":", b"1")


def test_a_write_that_waits_behind_one_fence_is_awaited_at_the_next():
    async def scenario():
        calls = []
        host = SimpleNamespace(call=lambda operation, done, reads: calls.append(reads))
        gateway = Gateway(host, None, ClusterConfig(()), with_password(None))
        gateway.backend.write_fence.add()
        for commands in (b"SET key 1\r\n", b"CLIENT PAUSE 60000 WRITE\r\nGET key\r\n"):
            client = gateway.new_client()
            client.connection_made(Transport())
            client.data_received(commands)
        gateway.backend.write_fence.remove()
        await asyncio.sleep(0)
        return calls

    assert asyncio.run(scenario()) == [False], "the read must not leave before the write is answered"


def test_a_transaction_does_not_leave_before_an_earlier_write():
    async def scenario():
        calls = []
        host = SimpleNamespace(call=lambda operation, done, reads: calls.append(b"old" in operation))
        gateway = Gateway(host, None, ClusterConfig(()), with_password(None))
        for commands in (b"SET key old\r\n", b"MULTI\r\nSET key new\r\nEXEC\r\n"):
            client = gateway.new_client()
            client.connection_made(Transport())
            client.data_received(commands)
        await asyncio.sleep(0)
        return calls

    assert asyncio.run(scenario()) == [True, False]


@pytest.mark.processes
def test_a_blocking_pop_that_has_not_left_waits_for_the_end_of_a_pause(client, connect):
    worker, admin = connect(), connect()
    client.rpush("jobs", "job")
    at_once(client, (worker, b"BLPOP jobs 0".split()), (admin, [b"UNWATCH"], b"CLIENT PAUSE 60000 WRITE".split()))
    lengths = {client.llen("jobs") for _ in range(50)}
    client.client_unpause()
    assert (lengths, worker.reply()[1][1]) == ({1}, ("$", b"job"))


@pytest.mark.processes
@pytest.mark.parametrize("key", [b"jobs", b"other"])
def test_a_pop_whose_time_is_up_during_a_pause_is_tried_after_it(connect, key):
    worker, admin = connect(), connect()
    began = time.monotonic()
    worker.send(b"BLPOP jobs 1".split())
    wait_for(lambda: b"flags=b" in admin.call([b"CLIENT", b"LIST"])[1] or time.monotonic() > began + 1, "the worker does not wait")
    for command in (b"MULTI", b"RPUSH %b job" % key, b"CLIENT PAUSE 1500 WRITE", b"EXEC"):
        admin.call(command.split())
    was_late = time.monotonic() > began + 1
    assert (worker.reply()[1] is None) == (key == b"other") or was_late


@pytest.mark.processes
@pytest.mark.parametrize("order", [1, -1], ids=["reader first", "writer first"])
@pytest.mark.parametrize("command", [b"UNSUBSCRIBE news", b"UNSUBSCRIBE other", b"PSUBSCRIBE n*"])
def test_publish_counts_the_messages_that_a_subscriber_gets_while_it_comes_or_goes(client, connect, command, order):
    for _ in range(10):
        reader, writer = [connect(), connect()][::order]
        reader.call([b"SUBSCRIBE", b"news"])
        at_once(client, (reader, command.split()), (writer, [b"PUBLISH", b"news", b"text"]))
        count, got = int(writer.reply()[1]), 0
        reader.send([b"QUIT"])
        while (answer := reader.reply())[0] == "*":
            got += answer[1][0] in (("$", b"message"), ("$", b"pmessage"))
        assert (command != b"UNSUBSCRIBE news") <= count == got


@pytest.mark.processes
def test_a_transaction_that_unsubscribes_follows_the_messages_before_it(client, connect):
    reader = connect()
    for command in (b"HELLO 3", b"SUBSCRIBE news", b"MULTI", b"UNSUBSCRIBE"):
        reader.call(command.split())
    assert client.publish("news", LARGE) == 1
    assert reader.call([b"EXEC"])[1][0] == ("$", b"message")


@pytest.mark.processes
def test_a_client_is_not_listed_as_blocked_before_the_cluster_has_seen_its_command(client, connect):
    reader, admin = connect(), connect()
    at_once(client, (reader, b"XREAD BLOCK 0 STREAMS log $".split()), (admin, [b"UNWATCH"], [b"CLIENT", b"LIST"]))
    admin.reply()
    assert b"flags=b" not in admin.reply()[1]


@pytest.mark.parametrize("first", [b"SET key first", b"MULTI\r\nSET key first\r\nEXEC"])
def test_later_commands_of_a_connection_are_not_sent_after_a_timeout(first):
    """The write that timed out may still arrive, and would then take effect after them."""

    async def scenario():
        calls, transport = {}, Transport()
        host = SimpleNamespace(call=lambda operation, done, reads: calls.update({operation: done}))
        client = Gateway(host, None, ClusterConfig(()), with_password(None)).new_client()
        client.connection_made(transport)
        for command in (first, b"SET key second"):
            client.data_received(command + b"\r\n")
            await asyncio.sleep(0)
        (done,) = calls.values()
        done(RequestTimeout("no reply"))
        await asyncio.sleep(0.01)
        assert not any(b"second" in operation for operation in calls)
        assert not transport.is_open

    asyncio.run(scenario())
