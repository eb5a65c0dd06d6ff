"""Blocked clients that go, give up or are unblocked, and commands that bring them nothing."""

import contextlib
import os
import signal
import socket
import time
from pathlib import Path

import pytest
from oracle import Connection

from stretto.redis.gateway.blocked import RETRY_SECONDS
from stretto.redis.gateway.connection import GIVEN_UP_SECONDS
from stretto.redis.store import ENOUGH_REPLY_BYTES
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("redis blocked clients")]


@pytest.fixture
def connect(server):
    """Opens a connection and sends a command."""
    with contextlib.ExitStack() as stack:

        def opened(command):
            connection = stack.enter_context(contextlib.closing(Connection(server.port)))
            connection.send(command.encode().split())
            return connection

        yield opened


@contextlib.contextmanager
def outage(server, client):
    [replica] = server.cluster.children
    os.kill(replica.pid, signal.SIGSTOP)
    try:
        wait_for(lambda: Path(f"/proc/{replica.pid}/stat").read_text().rpartition(")")[2].split()[0] == "T")
        for _ in range(2):  # the gateway has read the replica's last reply
            client.client_id()
        yield
    finally:
        os.kill(replica.pid, signal.SIGCONT)


def clients_in(client, command):
    return [each["id"] for each in client.client_list() if each["cmd"] == command]


def block(client, connect, command):
    """A connection that has found nothing, and waits."""
    connection = connect(command)
    wait_for(lambda: client.info("clients")["blocked_clients"] == 1)
    return connection


def test_pop_sent_and_abandoned_in_an_outage_takes_nothing(server, client, connect):
    client.rpush("q", "a", "b")
    client.expire("q", 1_000)
    with outage(server, client):
        worker = connect("BLMPOP 0 1 q LEFT COUNT 2")
        wait_for(lambda: clients_in(client, "blmpop"))
        worker.close()
        wait_for(lambda: not clients_in(client, "blmpop"))
        looking = connect("LLEN q")
    assert looking.reply() == (":", b"2")
    assert client.lrange("q", 0, -1) == [b"a", b"b"]
    assert client.ttl("q") > 0


def test_pop_abandoned_in_an_outage_takes_no_element_pushed_in_it(server, client, connect):
    worker = block(client, connect, "BLPOP q 0")
    with outage(server, client):
        producer = connect("RPUSH q a")
        wait_for(lambda: clients_in(client, "rpush"))
        worker.close()
        wait_for(lambda: not clients_in(client, "blpop"))
        producer.send([b"DEL", b"q"])
    assert [producer.reply() for _ in range(2)] == [(":", b"1"), (":", b"1")]
    assert not client.exists("q")


@pytest.mark.parametrize("command", ["BLMOVE q r LEFT LEFT 0", "BRPOPLPUSH q r 0", "BLPOP q 0", "BLMPOP 0 1 q LEFT"])
@pytest.mark.parametrize("nothing", ["DEL q", "LTRIM q 0 1", "LMOVE q other LEFT LEFT", "EVAL return 1 q"])
def test_a_command_that_brings_nothing_ends_no_wait(client, connect, command, nothing):
    worker = block(client, connect, command)
    connect(nothing).reply()
    client.rpush("q", "element")
    assert "element" in str(worker.reply())


def test_a_key_of_another_type_hides_no_element_of_the_next_key(client, connect):
    """Redis 7.2 executes the command again, which fails."""
    worker = block(client, connect, "BLPOP first second 0")
    client.set("first", "text")
    client.rpush("second", "a")
    assert worker.reply()[1].startswith(b"WRONGTYPE")
    assert client.llen("second") == 1


@pytest.mark.parametrize(("elements", "unblocked", "reply"), [([], b"1", None), (["a"], b"0", [("$", b"q"), ("$", b"a")])])
def test_unblock_says_whether_the_client_got_nothing(server, client, connect, elements, unblocked, reply):
    for element in elements:
        client.rpush("q", element)
    with outage(server, client):
        worker = connect("BLPOP q 0")
        wait_for(lambda: clients_in(client, "blpop"))
        operator = connect(f"CLIENT UNBLOCK {clients_in(client, 'blpop')[0]}")
        wait_for(lambda: len(clients_in(client, "client")) == 2)
    assert (operator.reply(), worker.reply()) == ((":", unblocked), ("*", reply))


@pytest.mark.parametrize("first", ["BLPOP urgent q 0", "BLMOVE q text LEFT LEFT 0"])
def test_woken_client_that_leaves_the_element_wakes_the_next(client, connect, first):
    client.set("text", "no list")
    woken = block(client, connect, first)
    second = connect(f"BLPOP q {RETRY_SECONDS * 0.9}")
    wait_for(lambda: client.info("clients")["blocked_clients"] == 2)
    client.pipeline().rpush("q", "a").rpush("urgent", "b").execute()
    woken.reply()
    assert second.reply() == ("*", [("$", b"q"), ("$", b"a")])


@pytest.mark.parametrize(("commands", "gives_up_last"), [(b"INCR count\r\nPUBLISH counts changed\r\n", False), (b"INCR count\r\n", True)])
def test_command_retried_in_an_outage_runs_at_most_twice(server, client, commands, gives_up_last):
    """`gives_up_last`: the outage ends right after the repetitions, as it does for a client with a short timeout."""

    def give_up():
        with socket.create_connection(("127.0.0.1", server.port)) as impatient:
            impatient.sendall(commands)
        for _ in range(3):  # the gateway has read the commands and their end
            client.client_id()

    with outage(server, client):
        give_up()
        time.sleep(GIVEN_UP_SECONDS * gives_up_last)
        give_up()
        give_up()
        time.sleep(GIVEN_UP_SECONDS * (not gives_up_last))
    wait_for(lambda: not clients_in(client, "incr"))
    assert client.incr("count") <= 3


def test_a_command_that_brings_nothing_lets_nobody_overtake(client, connect):
    first = block(client, connect, "BLPOP q 0")
    second = connect("BLPOP q 0")
    wait_for(lambda: client.info("clients")["blocked_clients"] == 2)
    client.pipeline(transaction=False).delete("q").rpush("q", "a").rpush("q", "b").execute()
    assert [each.reply()[1][1] for each in (first, second)] == [("$", b"a"), ("$", b"b")]


def test_blocked_client_is_served_first_also_after_select(server, client, connect):
    block(client, connect, "BLPOP q 0")
    pipeline = server.client(db=1).pipeline(transaction=False)
    assert pipeline.execute_command("SELECT", 0).rpush("q", "a").lpop("q").execute() == [True, 1, None]


@pytest.mark.parametrize("command", ["EVAL return", "ZUNION", "COMMAND GETKEYS SINTERCARD"])
def test_a_number_of_keys_with_thousands_of_digits_is_an_error(client, connect, command):
    block(client, connect, "BLPOP q 0")
    other = connect("CLIENT TRACKING ON")
    other.reply()
    assert other.call([*command.encode().split(), b"9" * 5_000, b"q"])[0] == "-"
    assert other.call([b"PING"]) == ("+", b"PONG")


def test_disconnected_client_with_megabytes_behind_its_pop_takes_nothing(client, connect):
    worker = block(client, connect, "BLPOP q 0")
    for _ in range(12):
        worker.send([b"SET", b"large", b"x" * 1_000_000])
    worker.close()
    wait_for(lambda: client.info("clients")["blocked_clients"] == 0)
    client.rpush("q", "a")
    assert (client.llen("q"), client.exists("large")) == (1, 0)


def test_megabytes_behind_a_pop_are_executed_after_it(client, connect):
    worker = block(client, connect, "BLPOP q 0")
    for _ in range(12):
        worker.send([b"APPEND", b"large", b"x" * 300_000])
    client.rpush("q", "a")
    assert [worker.reply() for _ in range(13)][1:] == [(":", b"%d" % (300_000 * count)) for count in range(1, 13)]


def test_a_reader_of_a_stream_gets_an_entry_before_a_later_command_removes_it(client, connect):
    reader = block(client, connect, "XREAD BLOCK 0 STREAMS s $")
    client.pipeline(transaction=False).xadd("s", {"f": "first"}).xadd("s", {"f": "second"}, maxlen=1, approximate=False).execute()
    assert "first" in str(reader.reply())


@pytest.mark.parametrize("command", ["BLMOVE q text LEFT LEFT 0", "BRPOPLPUSH q text 0"])
def test_a_move_to_a_key_of_another_type_fails_when_an_element_comes(client, connect, command):
    client.set("text", "no list")
    worker = block(client, connect, command)
    assert client.pipeline(transaction=False).rpush("q", "a").lpop("q").execute()[-1] == b"a"
    assert worker.reply()[1].startswith(b"WRONGTYPE")


def test_a_move_goes_on_waiting_while_its_source_has_another_type(client, connect):
    worker = block(client, connect, "BLMOVE q r LEFT LEFT 0")
    client.pipeline(transaction=False).set("q", "no list").delete("q").rpush("q", "a").execute()
    assert worker.reply() == ("$", b"a")


def test_clients_that_wait_for_two_types_at_one_key_are_served_before_later_commands(client, connect):
    of_list, of_set = block(client, connect, "BLPOP q 0"), connect("BZPOPMIN q 0")
    wait_for(lambda: client.info("clients")["blocked_clients"] == 2)
    assert client.pipeline(transaction=False).zadd("q", {"a": 1}).rpush("q", "b").exists("q").execute() == [1, 1, 0]
    assert (of_set.reply()[1][1], of_list.reply()[1][1]) == (("$", b"a"), ("$", b"b"))


def test_large_elements_go_to_the_first_clients_before_later_commands(client, connect):
    workers = []
    for _ in range(5):
        workers.append(connect("BLPOP q 0"))
        wait_for(lambda: client.info("clients")["blocked_clients"] == len(workers))
    large = [letter * ENOUGH_REPLY_BYTES for letter in (b"a", b"b", b"c")]
    assert client.pipeline(transaction=False).rpush("q", *large).llen("q").rpush("q", "d", "d").execute() == [3, 0, 2]
    assert b"".join(worker.reply()[1][1][1][:1] for worker in workers) == b"abcdd"
