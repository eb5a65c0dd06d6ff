"""A small request that repeats stored data gets an error before its reply fills the memory."""

import tracemalloc
from contextlib import ExitStack, closing

import msgspec
import pytest
from oracle import Connection

from stretto.core.errors import ApplicationError
from stretto.core.state_machine import FAILURE, encode
from stretto.redis.store import Answer, RedisStore
from stretto.redis.versions import LATEST_VERSION
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine

LIMIT = 100_000
MAX_PEAK = 15 * LIMIT
VALUE = "v" * 20_000
TIMES = 300
READ_ERROR = b"-ERR the reply would exceed 100000 bytes; ask for less at once\r\n"
REPEATED = f"local v, t = redis.call('GET', 'text'), {{}} for i = 1, {TIMES} do t[i] = v end "


def words(command):
    return [word.encode() for word in (command.split() if isinstance(command, str) else command)]


class Store:
    """A store with `VALUE` in every kind of storage. `peak`: the memory that the last call has taken, in bytes."""

    def __init__(self, version=LATEST_VERSION, limit=LIMIT):
        self.machine = ServiceMachine(RedisStore)
        self.machine.change_version(version, 0, 0)
        self.machine.set_max_result_bytes(limit)
        self.run(
            *(f"SET text {VALUE}", f"APPEND patched {VALUE}", f"HSET hash field {VALUE}", f"SADD set {VALUE}", f"ZADD zset 1 {VALUE}"),
            *("RPUSH list" + " ched" * TIMES, "XADD stream 1" + " f v" * 2_000, "XGROUP CREATE stream group 0"),
            "XREADGROUP GROUP group worker STREAMS stream >",
        )

    def call(self, *call):
        operation = encode(call)
        tracemalloc.start()
        try:
            result, _ = self.machine.execute(operation, 10**18, 1)
            self.peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        if result.startswith(FAILURE):
            raise ServiceCodec(RedisStore).failure(result)
        return result

    def run(self, *commands):
        [answer] = msgspec.msgpack.decode(self.call("run", [(0, 2, list(map(words, commands)))]), type=list[Answer])
        return answer

    def transact(self, *commands):
        return msgspec.msgpack.decode(self.call("transact", 0, 2, [], list(map(words, commands))), type=Answer).reply

    def assert_refuses(self, action):
        before = self.machine.snapshot()
        with pytest.raises(ApplicationError, match=r"would exceed limits.max_result_bytes \(100000\), so nothing was changed"):
            action()
        assert self.peak < MAX_PEAK
        assert self.machine.snapshot() == before


READS = {
    "MGET": "MGET" + " text" * TIMES,
    "MGET of a patched string": "MGET" + " patched" * TIMES,
    "HMGET": "HMGET hash" + " field" * TIMES,
    "SRANDMEMBER": f"SRANDMEMBER set -{TIMES}",
    "HRANDFIELD": f"HRANDFIELD hash -{TIMES} WITHVALUES",
    "ZRANDMEMBER": f"ZRANDMEMBER zset -{TIMES} WITHSCORES",
    "SORT_RO": "SORT_RO list BY nosort GET pat*",
    "XREAD": "XREAD STREAMS" + " stream" * TIMES + " 0" * TIMES,
}
WRITES = {
    "SORT": "SORT list BY nosort GET pat*",
    "SORT STORE": "SORT list BY nosort GET pat* STORE target",
    "XREADGROUP": "XREADGROUP GROUP group worker STREAMS" + " stream" * TIMES + " 0" * TIMES,
    "XCLAIM": "XCLAIM stream group other 0" + " 1" * TIMES,
}
SCRIPTS = {
    "array": "return t",
    "statuses": "for i = 1, #t do t[i] = {ok = v} end return t",
    "big numbers": "for i = 1, #t do t[i] = {big_number = v} end return t",
    "verbatim strings": "for i = 1, #t do t[i] = {verbatim_string = {string = v}} end return t",
    "map": "return {map = t}",
    "set": "local s = {} for i = 1, #t do s[{v}] = true end return {set = s}",
    "map that is also too deep": "local deep = {} deep[1] = deep return {map = {[{}] = deep, [{}] = t}}",
    "cjson array": "return #cjson.encode(t)",
    "cjson object": "t.name = 1 return #cjson.encode(t)",
    "cjson keys": "for i = 1, #t do t[i] = {[v] = 1} end return #cjson.encode(t)",
    "cmsgpack": "return #cmsgpack.pack(t)",
    "caught library": "pcall(cjson.encode, t) return 1",
    "caught command": f"pcall(redis.pcall, 'SRANDMEMBER', 'set', -{TIMES}) return 1",
    "error": "error(v:rep(6))",
}


@pytest.mark.parametrize("name", READS)
def test_oversized_read_is_an_error_among_the_replies(name):
    store = Store()
    answer = store.run("SET a 1", READS[name], "SET b 1")
    assert (answer.executed, answer.reply) == (2, b"+OK\r\n" + READ_ERROR)
    assert store.peak < MAX_PEAK
    assert store.run("EXISTS a", "EXISTS b").reply == b":1\r\n:0\r\n"


@pytest.mark.parametrize("name", WRITES)
def test_write_with_an_oversized_reply_changes_nothing(name):
    store = Store()
    store.assert_refuses(lambda: store.run(WRITES[name]))


@pytest.mark.parametrize("name", ["XREAD", "XREADGROUP"])
def test_blocking_command_with_an_oversized_reply_changes_nothing(name):
    store = Store()
    store.assert_refuses(lambda: store.call("attempt", 0, 2, words((READS | WRITES)[name].replace("STREAMS", "BLOCK 0 STREAMS")), False))


@pytest.mark.parametrize("reads", [["GET text"] * TIMES, ["HGETALL hash"] * TIMES, [READS["HMGET"]]], ids=["GET", "HGETALL", "HMGET"])
def test_transaction_with_an_oversized_reply_changes_nothing(reads):
    store = Store()
    store.assert_refuses(lambda: store.transact("SET a 1", "PUBLISH channel text", *reads))


@pytest.mark.sampled
@pytest.mark.parametrize("name", SCRIPTS)
def test_script_with_an_oversized_reply_changes_nothing(name):
    store = Store()
    store.assert_refuses(lambda: store.run(["EVAL", "redis.call('SET', 'a', 1) " + REPEATED + SCRIPTS[name], "0"]))
    assert store.run(["EVAL", "return 7", "0"]).reply == b":7\r\n"


def test_function_with_an_oversized_reply_changes_nothing():
    store = Store()
    store.run(["FUNCTION", "LOAD", f"#!lua name=lib\nredis.register_function('f', function() {REPEATED} return t end)"])
    store.assert_refuses(lambda: store.run("FCALL f 0"))


def test_library_that_repeats_a_long_description_is_refused():
    store, register = Store(), "redis.register_function{function_name = 'f' .. i, callback = type, description = v}"
    library = f"#!lua name=lib\nlocal v = ('v'):rep(20000) for i = 1, {TIMES} do {register} end"
    store.assert_refuses(lambda: store.run(["FUNCTION", "LOAD", library]))


@pytest.mark.parametrize("command", ["MGET text text missing", "HRANDFIELD hash -2 WITHVALUES", "XREAD STREAMS stream stream 0 0"])
def test_reply_of_exactly_the_limit_arrives(command):
    store = Store()
    reply = store.run(command).reply
    store.machine.set_max_result_bytes(len(reply))
    assert store.run(command).reply == reply
    store.machine.set_max_result_bytes(len(reply) - 1)
    assert store.run(command).reply.startswith(b"-ERR the reply would exceed")


@pytest.mark.parametrize(
    ("setup", "command"),
    [
        ("PING", "BITOP OR target" + " text" * TIMES),
        ("PING", "SORT_RO list BY pat* ALPHA LIMIT 0 1"),
        ("PFADD counter a", "PFCOUNT" + " counter" * TIMES),
        *(("SADD many " + " ".join(map(str, range(200))), f"{name} {TIMES}" + " many" * TIMES) for name in ("ZINTER", "ZINTERCARD")),
    ],
    ids=lambda command: command.split()[0],
)
@pytest.mark.thorough
def test_repeated_key_is_not_copied_each_time(setup, command):
    store = Store()
    store.run(setup)
    assert not store.run(command).reply.startswith(b"-")
    assert store.peak < MAX_PEAK


@pytest.mark.thorough
def test_version_9_builds_whole_replies_and_keeps_its_error(monkeypatch):
    """Its logs have the size of the whole reply, in this error or in the replica's own."""
    monkeypatch.setattr("stretto.redis.store.LARGEST_REPLY_BYTES", LIMIT)
    store = Store(version=9)
    answer = store.run(READS["MGET"], "PING")
    assert answer.reply == b"-ERR the answer would have 6003006 bytes; ask for less at once\r\n+PONG\r\n"
    assert store.peak < MAX_PEAK
    assert len(store.transact(*["GET text"] * TIMES)) == 6_003_006
    assert len(store.run(["EVAL", REPEATED + "return t", "0"]).reply) == 6_003_006
    assert store.run(WRITES["SORT STORE"]).reply == b":300\r\n"


def test_only_the_oversized_command_of_a_pipeline_fails(client):
    client.set("text", bytes(1 << 20))
    script = "redis.call('INCR', 'n') local v, t = redis.call('GET', 'text'), {} for i = 1, 1000 do t[i] = v end return t"
    replies = client.pipeline(transaction=False).incr("n").mget(["text"] * 1_000).eval(script, 0).incr("n").execute(raise_on_error=False)
    assert list(map(str, replies)) == [
        "1",
        "the reply would exceed 33554432 bytes; ask for less at once",
        "the reply would exceed limits.max_result_bytes (41943040), so nothing was changed; ask for less at once",
        "2",
    ]


@pytest.mark.thorough
def test_reply_of_the_gateway_has_a_limit(server):
    with closing(Connection(server.port)) as connection:
        for command in ("CLIENT SETNAME " + "n" * (1 << 20), "MULTI", *["CLIENT GETNAME"] * 40, "PING", "EXEC"):
            connection.send(words(command))
        _, replies = [connection.reply() for _ in range(44)][-1]
        assert [kind for kind, _ in replies] == ["$"] * 31 + ["-"] * 9 + ["+"]


@pytest.mark.thorough
def test_list_of_clients_has_a_limit(server):
    with ExitStack() as stack:
        for _ in range(3):
            connection = stack.enter_context(closing(Connection(server.port)))
            connection.send([b"CLIENT", b"SETNAME", b"n" * (11 << 20)])
            connection.reply()
        connection.send([b"CLIENT", b"LIST"])
        assert connection.reply() == ("-", b"ERR the reply is too large; ask for less at once")
