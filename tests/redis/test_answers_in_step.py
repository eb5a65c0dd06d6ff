"""A client gets an answer for each command that wants one, and nothing that it cannot tell from an answer."""

from contextlib import closing

import pytest
from oracle import Connection

pytestmark = pytest.mark.xdist_group("redis answers in step")

OK = ("+", b"OK")


@pytest.fixture
def connection(server):
    with closing(Connection(server.port)) as made:
        yield made


def answers(connection, commands):
    """What comes for these commands, up to the answer to a last one."""
    for command in [*commands.split(" | "), "ECHO padding", "ECHO end"]:
        connection.send(command.encode().split())
    found = list(iter(connection.answer, ("$", b"end")))
    assert found.pop() == ("$", b"padding")
    return found


@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        ("CLIENT REPLY SKIP | CLIENT REPLY ON", [OK]),
        ("CLIENT REPLY SKIP | CLIENT REPLY OFF | CLIENT REPLY ON", [OK]),
        ("CLIENT REPLY OFF | CLIENT REPLY SKIP | CLIENT REPLY ON", [OK]),
        ("CLIENT REPLY SKIP | UNSUBSCRIBE", [("*", [("$", b"unsubscribe"), ("$", None), (":", b"0")])]),
    ],
)
def test_only_the_next_command_is_skipped(connection, commands, expected):
    assert answers(connection, commands) == expected


@pytest.mark.parametrize("mode", ["OFF", "SKIP"])
def test_a_transaction_cannot_leave_out_answers(connection, mode):
    found = answers(connection, f"MULTI | CLIENT REPLY {mode} | INCR count | EXEC | EXISTS count")
    assert [kind for kind, _ in found] == ["+", "-", "+", "-", ":"]
    assert found[-1] == (":", b"0")


def test_a_client_of_resp2_hears_of_keys_only_as_a_subscriber(server, connection):
    with closing(Connection(server.port)) as other:
        connection.call([b"CLIENT", b"TRACKING", b"ON", b"REDIRECT", other.call([b"CLIENT", b"ID"])[1]])
        connection.call([b"GET", b"key"])
        assert other.call([b"PING"]) == ("+", b"PONG")


@pytest.mark.parametrize("commands", ["MULTI | CLIENT ID | XLEN s | EXEC", "XREAD BLOCK 1 STREAMS s 0"])
def test_a_cache_forgets_whatever_was_read(connection, commands):
    answers(connection, "HELLO 3 | XADD s * field value | CLIENT TRACKING ON")
    assert answers(connection, commands)[-1] == (">", [("$", b"invalidate"), ("*", [("$", b"s")])])


def test_no_answer_overtakes_that_of_unpause(connection):
    connection._socket.sendall(b"CLIENT PAUSE 60000\r\nCLIENT UNPAUSE\r\nCLIENT GETNAME\r\n")
    assert [connection.answer() for _ in range(3)] == [OK, OK, ("$", None)]
