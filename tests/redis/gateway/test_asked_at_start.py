"""What programs ask a Redis for when they start: notifications, shards, tracking, ACL, pauses, next to a real server."""

import shutil
import time

import pytest
from gateways import config_of, serving
from oracle import Connection, running_server

pytestmark = pytest.mark.xdist_group("redis gateway")

CHANGES = """
SET a 1|SET a 2 EX 100|INCR n|DECR n|APPEND a x|LPUSH l 1 2|RPOP l|LPOP l|HSET h f v|HDEL h f|SADD s a b|SREM s a|SPOP s
ZADD z 1 a|ZINCRBY z 1 a|ZREM z a|DEL a|SET a 1|RENAME a b|EXPIRE b 100|PERSIST b|EXPIRE b -1|MSET x 1 y 2|COPY x z2
XADD st * a b|SETEX q 100 v|LPUSH l 1|LMOVE l m LEFT RIGHT|GETDEL x|SETRANGE y 1 z|SADD s1 a|SMOVE s1 s2 a|ZADD zz 1 a
ZUNIONSTORE zu 1 zz|PFADD pf a|SETBIT bb 1 1|GETEX y EX 50|GETEX y PERSIST|MOVE y 1|HINCRBY h2 f 1|LSET m 0 v|LTRIM m 1 0
SORT zz BY nosort STORE so|XGROUP CREATE st g $
"""
REQUESTS = """
CLIENT TRACKING ON|CLIENT TRACKINGINFO|CLIENT TRACKING OFF|CLIENT GETREDIR|CLIENT CACHING YES|CLIENT PAUSE 1
CLIENT UNPAUSE|CLIENT PAUSE x|CLIENT PAUSE 1 X|CLIENT TRACKING ON PREFIX a|CLIENT TRACKING ON OPTIN OPTOUT|CLIENT NOSUCH
CLIENT KILL USER nobody|CLIENT KILL LADDR 1.1.1.1:1|CLIENT KILL ID 0|ACL WHOAMI|ACL USERS|ACL DRYRUN default get a
ACL LOG|ACL CAT nosuch|ACL GENPASS 5000|ACL GETUSER nobody|PUBSUB NOSUCH|CONFIG SET slowlog-max-len 5
CONFIG GET slowlog-max-len|CONFIG SET notify-keyspace-events Q|CONFIG RESETSTAT|MEMORY USAGE nosuch|MULTI|GET a
CLIENT GETNAME|CONFIG GET slowlog-max-len|PUBSUB NUMPAT|ECHO x|EXEC
"""


def words_of(text):
    return [command.encode().split() for command in text.replace("\n", "|").split("|") if command]


def asked(port):
    """A server's replies and notifications."""
    client, listener, shards = Connection(port), Connection(port), Connection(port)
    found = []
    for flags in (b"", b"Ex", b"g$", b"KEA"):
        found.append(client.call([b"CONFIG", b"SET", b"notify-keyspace-events", flags]))
        found.append(client.call([b"CONFIG", b"GET", b"notify-keyspace-events"]))
    found.append(listener.call([b"PSUBSCRIBE", b"__key*__:*"]))
    for command in words_of(CHANGES):
        client.call(command)
    client.call([b"EVAL", b"redis.call('set', 'ev', 1) redis.call('lpush', 'evl', 1)", b"0"])
    client.call([b"SET", b"px", b"v", b"PX", b"50"])  # last, so that its expiry follows all other notifications
    time.sleep(0.2)
    assert client.call([b"GET", b"px"]) == ("$", None)
    client.call([b"PUBLISH", b"__key__:end", b"end"])
    while found[-1][1][-1] != ("$", b"end"):
        found.append(listener.reply())
    found.append(shards.call([b"SSUBSCRIBE", b"c"]))
    found.append(client.call([b"SPUBLISH", b"c", b"text"]))
    found.append(shards.reply())
    found.append(client.call([b"PUBSUB", b"SHARDNUMSUB", b"c"]))
    found.append(shards.call([b"SUNSUBSCRIBE"]))
    found += [(command, client.call(command)) for command in words_of(REQUESTS)]
    for connection in (client, listener, shards):
        connection.close()
    return found


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with serving(config_of(1, protocol="unreplicated"), tmp_path_factory.mktemp("redis")) as made:
        yield made


@pytest.mark.processes
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="redis-server is not installed: apt-get install redis-server")
def test_replies_are_those_of_a_real_redis(server):
    with running_server() as real:
        expected = asked(real.port)
    assert asked(server.port) == expected


@pytest.mark.processes
@pytest.mark.thorough
def test_expiry_is_notified_without_access_to_the_key(server):
    client = server.client()
    client.config_set("notify-keyspace-events", "Ex")
    listener = client.pubsub(ignore_subscribe_messages=True)
    listener.psubscribe("__keyevent@*__:expired")
    listener.get_message(timeout=60)
    client.set("session", 1, px=10)
    message = listener.get_message(timeout=60)
    assert (message["channel"], message["data"]) == (b"__keyevent@0__:expired", b"session")


@pytest.mark.processes
def test_caching_client_gets_invalidations(server):
    client, other = Connection(server.port), server.client()
    other.mset({"a": 1, "b": 2})
    client.call([b"HELLO", b"3"])
    assert client.call([b"CLIENT", b"TRACKING", b"ON"]) == ("+", b"OK")
    client.send([b"MGET", b"a", b"b"])
    assert client.reply() == ("*", [("$", b"1"), ("$", b"2")])
    assert client.reply() == (">", [("$", b"invalidate"), ("*", [("$", b"a"), ("$", b"b")])])
    client.close()


@pytest.mark.processes
def test_monitor_shows_commands_and_no_passwords(server):
    client, monitor = server.client(), Connection(server.port)
    assert monitor.call([b"MONITOR"]) == ("+", b"OK")
    client.set("a", b'x"\n\xff')
    client.execute_command("AUTH", "default", "secret")
    client.echo("end")
    seen = []
    while not seen or not seen[-1].endswith(b'"ECHO" "end"'):
        seen.append(monitor.reply()[1])
    assert any(line.endswith(b'] "SET" "a" "x\\"\\n\\xff"') for line in seen)
    assert not any(b"secret" in line for line in seen)
    monitor.close()


@pytest.mark.processes
def test_a_pause_holds_writes_and_lets_reads_pass(server):
    client, other = server.client(), Connection(server.port)
    client.set("a", 1)
    client.client_pause(60_000, all=False)
    other.send([b"SET", b"a", b"2"])
    assert client.get("a") == b"1"
    client.client_unpause()
    assert other.reply() == ("+", b"OK")
    assert client.get("a") == b"2"
    other.close()
