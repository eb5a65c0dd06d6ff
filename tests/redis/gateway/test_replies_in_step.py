"""A client gets a reply for each command that wants one, and nothing that it cannot tell from a reply."""

import asyncio
from contextlib import closing

import pytest
from oracle import Connection

from stretto.cli.redis import gateway
from stretto.core.errors import StrettoError
from stretto.redis.gateway.connection import Client
from stretto.redis.gateway.pause import Pause

pytestmark = pytest.mark.xdist_group("redis answers in step")

OK = ("+", b"OK")


@pytest.fixture
def connection(server):
    with closing(Connection(server.port)) as made:
        yield made


def replies(connection, commands):
    """The output for these commands, up to the reply to a last one."""
    for command in [*commands.split(" | "), "ECHO padding", "ECHO end"]:
        connection.send(command.encode().split())
    found = list(iter(connection.reply, ("$", b"end")))
    assert found.pop() == ("$", b"padding")
    return found


@pytest.mark.processes
@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        ("CLIENT REPLY SKIP | CLIENT REPLY ON", [OK]),
        ("CLIENT REPLY SKIP | CLIENT REPLY OFF | CLIENT REPLY ON", [OK]),
        ("CLIENT REPLY OFF | CLIENT REPLY SKIP | CLIENT REPLY ON", [OK]),
        ("CLIENT REPLY OFF | CLIENT REPLY SKIP | RESET", [("+", b"RESET")]),
        ("CLIENT REPLY SKIP | UNSUBSCRIBE", [("*", [("$", b"unsubscribe"), ("$", None), (":", b"0")])]),
    ],
)
def test_only_the_next_command_is_skipped(connection, commands, expected):
    assert replies(connection, commands) == expected


@pytest.mark.processes
@pytest.mark.parametrize("mode", ["OFF", "SKIP"])
def test_a_transaction_cannot_leave_out_replies(connection, mode):
    found = replies(connection, f"MULTI | CLIENT REPLY {mode} | INCR count | EXEC | EXISTS count")
    assert [kind for kind, _ in found] == ["+", "-", "+", "-", ":"]
    assert found[-1] == (":", b"0")


@pytest.mark.processes
def test_resp2_client_gets_invalidations_only_as_a_subscriber(server, connection):
    with closing(Connection(server.port)) as other:
        connection.call([b"CLIENT", b"TRACKING", b"ON", b"REDIRECT", other.call([b"CLIENT", b"ID"])[1]])
        connection.call([b"GET", b"key"])
        assert other.call([b"PING"]) == ("+", b"PONG")


@pytest.mark.processes
@pytest.mark.parametrize("commands", ["MULTI | CLIENT ID | XLEN s | EXEC", "XREAD BLOCK 1 STREAMS s 0"])
def test_a_cache_forgets_whatever_was_read(connection, commands):
    replies(connection, "HELLO 3 | XADD s * field value | CLIENT TRACKING ON")
    *_, reply = (connection.call(command.encode().split()) for command in commands.split(" | "))
    assert reply[0] != ">"
    assert connection.reply() == (">", [("$", b"invalidate"), ("*", [("$", b"s")])])


@pytest.mark.processes
def test_invalidation_is_repeated_for_a_cache_that_stores_the_reply_after_it(server, connection):
    with closing(Connection(server.port)) as other:
        connection.call([b"CLIENT", b"TRACKING", b"ON", b"REDIRECT", other.call([b"CLIENT", b"ID"])[1]])
        other.call([b"SUBSCRIBE", b"__redis__:invalidate"])
        connection.call([b"GET", b"key"])
        assert [other.reply()[1][-1] for _ in range(3)] == [("*", [("$", b"key")])] * 3


@pytest.mark.processes
@pytest.mark.parametrize("options", ["BCAST", "PREFIX a bcast NOLOOP"])
def test_a_cache_cannot_ask_for_the_writes_of_others(connection, options):
    refused, redirect, off = replies(connection, f"CLIENT TRACKING ON {options} | CLIENT GETREDIR | CLIENT TRACKING OFF {options}")
    assert refused[1].startswith(b"ERR BCAST is not supported")
    assert (redirect, off) == ((":", b"-1"), OK)


@pytest.mark.processes
def test_no_reply_overtakes_that_of_unpause(connection):
    connection._socket.sendall(b"CLIENT PAUSE 60000\r\nCLIENT UNPAUSE\r\nCLIENT GETNAME\r\n")
    assert [connection.reply() for _ in range(3)] == [OK, OK, ("$", None)]


@pytest.mark.processes
def test_transaction_may_have_many_commands_with_push_replies(connection):
    *_, confirmed = replies(connection, " | ".join(["MULTI", *["UNSUBSCRIBE"] * 1_000, "EXEC"]))
    assert confirmed == ("*", [("*", [("$", b"unsubscribe"), ("$", None), (":", b"0")])] * 1_000)


@pytest.mark.processes
def test_no_reply_follows_one_that_could_not_be_delivered(server, monkeypatch):
    def refuse(*_):
        raise MemoryError

    async def story():
        async with asyncio.timeout(10), gateway(server.cluster.config, "127.0.0.1", 0) as made:
            monkeypatch.setattr(Client, "_on_reply", refuse)
            reader, writer = await asyncio.open_connection("127.0.0.1", made.port)
            writer.write(b"GET large\r\nCLIENT ID\r\n")
            with closing(writer):
                assert await reader.readline() == b""

    with pytest.raises(StrettoError, match="MemoryError"):
        asyncio.run(story())


def test_a_pause_of_writes_holds_messages_too():
    async def held():
        pause = Pause(lambda: None)
        pause.begin(60, only_writes=True)
        return [name for name in (b"GET", b"SET", b"PUBLISH", b"SPUBLISH", b"SUBSCRIBE", b"PUBSUB") if pause.holds([name])]

    assert asyncio.run(held()) == [b"SET", b"PUBLISH", b"SPUBLISH"]
