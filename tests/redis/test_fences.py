"""What a gateway answers about other clients holds while their commands are under way."""

from contextlib import ExitStack, closing

import pytest
from oracle import Connection

pytestmark = pytest.mark.xdist_group("redis fences")

LARGE = bytes(20_000)


@pytest.fixture
def connect(server):
    with ExitStack() as stack:
        yield lambda: stack.enter_context(closing(Connection(server.port)))


def at_once(client, *turns):
    """Let the gateway take the commands of these connections without a break, in the order in which they have connected."""
    for connection, *_ in turns:
        connection.call([b"PING"])
    client.client_pause(60_000)
    for connection, *commands in turns:
        for command in commands:
            connection.send(command)
    for _ in range(3):
        client.client_id()
    client.client_unpause()


@pytest.mark.parametrize("fence", [b"CLIENT KILL ID writer", b"CLIENT PAUSE 60000 WRITE"])
def test_a_write_under_way_does_not_take_effect_behind_a_fence(client, connect, fence):
    writer, admin = connect(), connect()
    command = fence.replace(b"writer", writer.call([b"CLIENT", b"ID"])[1]).split()
    at_once(client, (writer, [b"SET", b"key", LARGE]), (admin, [b"UNWATCH"], command, [b"EXISTS", b"key"]))
    answers = [admin.answer() for _ in range(3)]
    client.client_unpause()
    assert answers[-1] == (":", b"1")


@pytest.mark.parametrize("order", [1, -1], ids=["reader first", "writer first"])
@pytest.mark.parametrize("command", [b"UNSUBSCRIBE news", b"UNSUBSCRIBE other", b"PSUBSCRIBE n*"])
def test_publish_counts_the_messages_that_a_subscriber_gets_while_it_comes_or_goes(client, connect, command, order):
    for _ in range(10):
        reader, writer = [connect(), connect()][::order]
        reader.call([b"SUBSCRIBE", b"news"])
        at_once(client, (reader, command.split()), (writer, [b"PUBLISH", b"news", b"text"]))
        count, got = int(writer.answer()[1]), 0
        reader.send([b"QUIT"])
        while (answer := reader.answer())[0] == "*":
            got += answer[1][0] in (("$", b"message"), ("$", b"pmessage"))
        assert (command != b"UNSUBSCRIBE news") <= count == got


def test_a_transaction_that_unsubscribes_follows_the_messages_before_it(client, connect):
    reader = connect()
    for command in (b"HELLO 3", b"SUBSCRIBE news", b"MULTI", b"UNSUBSCRIBE"):
        reader.call(command.split())
    assert client.publish("news", LARGE) == 1
    assert reader.call([b"EXEC"])[1][0] == ("$", b"message")


def test_a_client_is_not_listed_as_blocked_before_the_cluster_has_seen_its_command(client, connect):
    reader, admin = connect(), connect()
    at_once(client, (reader, b"XREAD BLOCK 0 STREAMS log $".split()), (admin, [b"UNWATCH"], [b"CLIENT", b"LIST"]))
    admin.answer()
    assert b"flags=b" not in admin.answer()[1]
