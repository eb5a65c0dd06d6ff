"""The replicated store: it can be replicated, keys expire by the cluster's time, scans miss nothing, watched keys are noticed."""

from random import Random
from typing import Any

import pytest
from hypothesis import strategies as st
from oracle import Drawing

from stretto.redis.commands.table import COMMANDS
from stretto.redis.commands.usage import parse
from stretto.redis.data.keyspace import MAX_EXPIRED
from stretto.redis.data.streams import Stream
from stretto.redis.resp.replies import encode
from stretto.redis.store import BLOCKING, ENOUGH_REPLY_BYTES, MARKED_MS, MAX_MARKED, READING, RedisStore
from stretto.services.service import newest
from stretto.testing import check_service, local


def words(*arguments: Any) -> list[bytes]:
    return [argument if isinstance(argument, bytes) else str(argument).encode() for argument in arguments]


class Local:
    """A store that is called with words, and replies as a client sees it."""

    def __init__(self) -> None:
        self.store: Any = local(RedisStore)

    def __call__(self, *arguments: Any, database: int = 0, protocol: int = 2) -> bytes:
        [answer] = self.store.run([(database, protocol, [words(*arguments)])])
        reply: bytes = answer.reply
        return reply

    def seconds(self, seconds: float) -> None:
        self.store.advance(seconds)


def commands(seed: int) -> list[list[bytes]]:
    drawing = Drawing(Random(seed))
    return [drawing.command() for _ in range(6)]


def only_reading(batch: list[list[bytes]]) -> list[list[bytes]]:
    return [command for command in batch if command[0].upper() in READING]


def blocking(seed: int) -> list[bytes]:
    drawing = Drawing(Random(seed))
    drawing.entries = [entry for entry in drawing.entries if entry.name in BLOCKING]
    return drawing.command()


@pytest.mark.processes
@pytest.mark.thorough
def test_store_can_be_replicated() -> None:
    batches = st.integers(0, 1 << 32).map(commands)
    versions = st.tuples(st.integers(0, 15), st.sampled_from([b"st0", b"li0", b"so1"]), st.integers(0, 5))
    names = st.lists(st.sampled_from([b"st0", b"st1", b"li0", b"ha1", b"so1"]), max_size=3)
    database, protocol = st.just(0), st.integers(2, 3)
    check_service(
        RedisStore,
        arguments={
            "run": {"turns": st.lists(st.tuples(database, protocol, batches), max_size=2)},
            "transact": {"database": database, "protocol": protocol, "watched": st.lists(versions, max_size=1), "commands": batches},
            "read": {"turns": st.lists(st.tuples(database, protocol, batches.map(only_reading)), max_size=2)},
            "attempt": {"database": database, "protocol": protocol, "command": st.integers(0, 1 << 32).map(blocking)},
            "mark": {"database": database, "names": names},
        },
        max_examples=40,
        max_operations=16,
    )


@pytest.mark.thorough
def test_changes_of_streams_and_their_groups_are_undone_and_kept() -> None:
    """Random commands, each of them undone once; and a new replica that begins with the state goes on as the others."""
    machine, other, drawing = newest(RedisStore), newest(RedisStore), Drawing(Random(8), "stream")
    changed = 0
    before = machine.snapshot()
    for moment in range(1_500):
        call = encode_call("run", [(0, 2, [drawing.command()])])
        time_ns = 1_800_000_000_000_000_000 + moment * 1_000_000
        result, undo = machine.execute(call, time_ns, moment)
        after = machine.snapshot()
        machine.undo(undo)
        assert machine.snapshot() == before, call
        assert machine.execute(call, time_ns, moment)[0] == result
        if moment % 50 == 0:
            other.restore(before)
        assert other.execute(call, time_ns, moment)[0] == result
        assert machine.snapshot() == other.snapshot() == after, call
        changed += after != before
        before = after
    assert changed > 200


def test_a_copy_of_a_stream_has_groups_of_its_own() -> None:
    redis = Local()
    redis("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
    redis("XADD", "s", 1, "f", "v")
    redis("XREADGROUP", "GROUP", "g", "a", "STREAMS", "s", ">")
    before = redis("XINFO", "STREAM", "s", "FULL")
    redis("COPY", "s", "t")
    assert redis("XINFO", "STREAM", "t", "FULL") == before
    assert redis("XACK", "t", "g", 1) == b":1\r\n"
    assert redis("XINFO", "STREAM", "s", "FULL") == before
    redis("RENAME", "s", "t")
    assert redis("XINFO", "STREAM", "t", "FULL") == before


def test_keys_expire_by_the_time_of_the_operations() -> None:
    redis = Local()
    redis("SET", "a", 1, "EX", 10)
    redis("SET", "b", 1)
    redis("EXPIRE", "b", 20)
    assert redis("TTL", "a") == b":10\r\n"
    redis.seconds(9)
    assert redis("GET", "a") == b"$1\r\n1\r\n"
    redis.seconds(1)
    assert redis("GET", "a") == b"$-1\r\n"
    assert redis("KEYS", "*") == b"*1\r\n$1\r\nb\r\n"
    assert redis("PERSIST", "b") == b":1\r\n"
    redis.seconds(100)
    assert redis("EXISTS", "b") == b":1\r\n"


def test_expired_keys_are_gone_at_once_and_their_memory_a_few_at_a_time() -> None:
    redis = Local()
    count = 2 * MAX_EXPIRED + 10
    for number in range(count):
        redis("SET", number, "x", "EX", 5)
    redis.seconds(6)
    assert redis("KEYS", "*") == b"*0\r\n"
    assert redis("GET", count - 1) == b"$-1\r\n"
    assert redis("SCAN", 0, "COUNT", 1_000) == b"*2\r\n$1\r\n0\r\n*0\r\n"
    assert redis.store.sizes()[0] == (0, 0)
    for number in range(count):
        redis("SET", number, "x", "EX", 5)
    redis.seconds(6)
    assert [redis.store.tick() for _ in range(4)] == [MAX_EXPIRED, MAX_EXPIRED, 10, 0]


@pytest.mark.thorough
def test_a_scan_gives_each_key_once_that_is_there_all_the_time() -> None:
    redis, random = Local(), Random(3)
    kept = {b"kept%d" % number for number in range(500)}
    for key in kept:
        redis("SET", key, 1)
    found: list[bytes] = []
    cursor = b"0"
    while True:
        reply = redis("SCAN", cursor, "COUNT", 7).split(b"\r\n")
        cursor = reply[2]
        found += reply[5::2]
        for _ in range(20):  # others come and go meanwhile
            other = b"other%d" % random.randrange(200)
            redis("DEL", other) if random.random() < 0.5 else redis("SET", other, 1)
        if cursor == b"0":
            break
    assert sorted(key for key in found if key in kept) == sorted(kept)


@pytest.mark.thorough
def test_a_watched_key_that_changes_stops_a_transaction() -> None:
    """Whatever a command changes of a key, the mark of the key shows it."""
    redis, drawing = newest(RedisStore), Drawing(Random(5))
    changed = 0
    service: Any = redis.service
    for moment in range(3_000):
        time_ns = 1_800_000_000_000_000_000 + moment * 1_000_000
        keys = [b"st0", b"li1", b"se0", b"ha2", b"so1", b"st3"]
        versions = [service.marks.get((0, key)) for key in keys]
        if None in versions:
            redis.execute(encode_call("mark", 0, keys), time_ns, moment)
            versions = [service.marks.get((0, key)) for key in keys]
        before = [contents(service, key) for key in keys]
        redis.execute(encode_call("run", [(0, 2, [drawing.command()])]), time_ns, moment)
        for key, version, previous in zip(keys, versions, before, strict=True):
            if contents(service, key) != previous:
                changed += 1
                assert service.marks.get((0, key)) != version, key
    assert changed > 100


def contents(service: Any, key: bytes) -> Any:
    database = service.keys.databases[0]
    value = database.keys.items.get(key)
    if isinstance(value, Stream):
        return value.state(), database.expiry_of(key)
    plain = value.pairs() if hasattr(value, "pairs") else list(value.items) if hasattr(value, "items") else value and bytes(value)
    return plain, database.expiry_of(key)


def encode_call(*call: Any) -> bytes:
    from stretto.core.state_machine import encode as pack

    return pack(call)


def test_transactions_and_watched_keys() -> None:
    redis = Local()
    redis("SET", "a", 1)
    [version] = redis.store.mark(0, [b"a"])
    increments = [words("INCR", "a"), words("LPUSH", "a", 1), words("INCR", "a")]
    assert redis.store.transact(0, 2, [(0, b"a", version)], increments).reply == (
        b"*3\r\n:2\r\n-WRONGTYPE Operation against a key holding the wrong kind of value\r\n:3\r\n"
    )
    assert redis.store.transact(0, 2, [(0, b"a", version)], increments).reply == b"*-1\r\n"
    assert redis("GET", "a") == b"$1\r\n3\r\n"
    [version] = redis.store.mark(0, [b"missing"])
    redis("SET", "missing", 1)
    redis("DEL", "missing")
    assert redis.store.transact(0, 3, [(0, b"missing", version)], increments).reply == b"_\r\n"
    redis("SET", "b", 1, "PX", 500)
    [version] = redis.store.mark(0, [b"b"])
    redis.seconds(1)
    assert redis.store.transact(0, 2, [(0, b"b", version)], increments).reply == b"*-1\r\n"


@pytest.mark.thorough
def test_marks_are_bounded_in_number_and_time() -> None:
    redis = Local()
    [first] = redis.store.mark(0, [b"first"])
    for start in range(0, MAX_MARKED, 1_000):
        redis.store.mark(0, [b"%d" % number for number in range(start, start + 1_000)])
    redis.store.mark(0, [])
    assert redis.store.transact(0, 2, [(0, b"first", first)], [words("PING")]).reply == b"*-1\r\n"
    redis.seconds(MARKED_MS / 1_000 + 1)
    redis.store.tick()
    assert len(redis.store._machine.service.marks) == 0


def test_blocked_stream_read_gets_all_entries_added_since_it_began() -> None:
    redis = Local()
    redis("XADD", "s", "5-1", "f", "v")
    first = redis.store.attempt(0, 2, words("xread", "BLOCK", 0, "STREAMS", "s", "none", "$", "$"), False)
    assert (first.executed, first.again) == (0, words("xread", "BLOCK", 0, "STREAMS", "s", "none", "5-1", "0-0"))
    redis("XADD", "s", "6", "f", "v")
    redis("XADD", "none", "7", "f", "v")
    second = redis.store.attempt(0, 2, first.again, True)
    assert second.executed == 1
    assert [entry in second.reply for entry in (b"5-1", b"6-0", b"7-0")] == [False, True, True]


def test_result_reports_the_selected_database() -> None:
    redis = Local()
    [answer] = redis.store.run([(2, 2, [words("SET", "a", 1), words("SELECT", 5), words("GET", "a")])])
    assert (answer.selected, answer.reply) == (5, b"+OK\r\n+OK\r\n$-1\r\n")
    assert redis("SWAPDB", 2, 5) == b"+OK\r\n"
    assert redis("GET", "a", database=5) == b"$1\r\n1\r\n"
    assert redis("MOVE", "a", 0, database=5) == b":1\r\n"
    assert redis("GET", "a") == b"$1\r\n1\r\n"


def test_large_replies_leave_the_rest_for_later() -> None:
    redis = Local()
    redis("SET", "a", b"x" * (ENOUGH_REPLY_BYTES // 2))
    answer, later = redis.store.run([(0, 2, [words("GET", "a")] * 5), (0, 2, [words("GET", "a")])])
    assert answer.executed == 2
    assert len(answer.reply) < 1.1 * ENOUGH_REPLY_BYTES
    assert (later.executed, later.reply) == (0, b"")


@pytest.mark.parametrize("command", ["HGETALL h", "HKEYS h", "HVALS h", "SMEMBERS s", "LRANGE l 0 -1", "ZRANGE z 0 -1", "KEYS *"])
def test_a_query_leaves_many_elements_to_the_log(command: str) -> None:
    """Else the replicas go through them twice: a reply that is large or late makes an operation of a query."""
    machine, reading = newest(RedisStore), encode_call("read", [(0, 2, [words(*command.split())])])
    for numbers, is_answered in ((range(10), True), (range(1_100), False)):
        pairs = [number for number in numbers for _ in range(2)]
        filling = [("HSET", "h", *pairs), ("SADD", "s", *numbers), ("RPUSH", "l", *numbers), ("ZADD", "z", *pairs), ("MSET", *pairs)]
        machine.execute(encode_call("run", [(0, 2, [words(*each) for each in filling])]), 1, 1)
        result, _ = machine.execute(reading, 1, 1)
        assert b"9\r\n" in result
        assert machine.query(reading) == (result if is_answered else None)


@pytest.mark.thorough
def test_too_large_a_reply_is_refused() -> None:
    """The client would wait for it in vain, and ask again."""
    redis = Local()
    redis("SET", "a", b"x" * 12_000_000)
    assert len(redis("MGET", "a", "a")) > 24_000_000
    assert redis("MGET", "a", "a", "a") == b"-ERR the reply would exceed 33554432 bytes; ask for less at once\r\n"


def test_a_change_of_a_long_string_costs_what_it_changes() -> None:
    """Also undoing it: the data for that must not hold a copy."""
    machine = newest(RedisStore)
    machine.execute(encode_call("run", [(0, 2, [words("SETRANGE", "a", 1_000_000, "x")])]), 1, 1)
    machine.execute(encode_call("run", [(0, 2, [words("SETBIT", "a", 5, 1)])]), 2, 1)
    before = machine.snapshot()
    undos = [
        machine.execute(encode_call("run", [(0, 2, [command])]), 3, 1)[1]
        for command in (words("SETBIT", "a", 77, 1), words("APPEND", "a", "yy"))
    ]
    sizes = [len(part) for undo in undos for _, *arguments in undo for part in arguments if isinstance(part, bytes)]
    assert max(sizes) < 10
    assert machine.snapshot() != before
    for undo in reversed(undos):
        machine.undo(undo)
    assert machine.snapshot() == before


def test_every_usage_can_be_read() -> None:
    for entry in COMMANDS.entries():
        parse(entry.usage)
        assert entry.summary.endswith("."), entry.name


def test_replies_in_both_versions() -> None:
    assert encode([1.5, {b"a": None}, b"x"], 2) == b"*3\r\n$3\r\n1.5\r\n*2\r\n$1\r\na\r\n$-1\r\n$1\r\nx\r\n"
    assert encode([1.5, {b"a": None}, b"x"], 3) == b"*3\r\n,1.5\r\n%1\r\n$1\r\na\r\n_\r\n$1\r\nx\r\n"


def test_keys_that_come_back_by_undo_still_expire() -> None:
    """Else a replica that has rolled back would keep what others have removed."""
    machine = newest(RedisStore)
    second = 1_000_000_000
    machine.execute(encode_call("run", [(0, 2, [words("SET", "a", 1, "EX", 5)])]), second, 1)
    undos = [machine.execute(encode_call("run", [(0, 2, [words("FLUSHALL")])]), 2 * second, 1)[1]]
    undos.append(machine.execute(encode_call("tick"), 8 * second, 1)[1])
    for undo in reversed(undos):
        machine.undo(undo)
    assert machine.execute(encode_call("tick"), 9 * second, 1)[0] == b"\x01"


@pytest.mark.thorough
def test_the_state_is_read_in_chunks_while_it_changes() -> None:
    """What a replica reads for a checkpoint is as it was when that began, and another one that gets it goes on alike."""
    machine, drawing = newest(RedisStore), Drawing(Random(9))
    moments = iter(range(1_000_000))

    def change(count: int) -> list[Any]:
        undos = []
        for _ in range(count):
            moment = next(moments)
            commands = [drawing.command(), words("SET", moment, moment, *(("EX", 100) if moment % 5 == 0 else ()))]
            commands.append(words("HSET", "large", moment % 400, moment))
            undos.append(machine.execute(encode_call("run", [(moment % 2, 2, commands)]), 1_800_000_000_000_000_000 + moment, moment)[1])
        return undos

    change(1_500)
    for _ in range(3):
        then, past, other = machine.snapshot(), machine.past(), newest(RedisStore)
        kept, chunks = change(50), 0
        refill = other.refill()
        cursor: bytes | None = b""
        while cursor is not None:
            for undo in kept:
                past.note(undo)
            kept = change(5)
            chunk, cursor = past.read(cursor, 1_000)
            if chunk:
                refill.add(chunk)
                chunks += 1
        refill.finish()
        assert chunks > 10
        assert other.snapshot() == then != machine.snapshot()
        call = encode_call("run", [(0, 2, [words("RPUSH", "li0", 1), words("HSET", "ha9", "f", 1), words("XADD", "st9", 5, "f", "v")])])
        _, undo = other.execute(call, 1_800_000_000_500_000_000, 1)
        other.undo(undo)
        assert other.snapshot() == then, "values undo their changes in their new place, too"


@pytest.mark.grid(in_ci=4)
@pytest.mark.thorough
@pytest.mark.parametrize("kind", ["string", "hash", "list", "set", "sorted set", "stream"])
@pytest.mark.parametrize("counts", [(64, 512), pytest.param((4_096, 16_384), marks=pytest.mark.thorough)], ids=["small", "large"])
def test_values_of_every_size_are_read_while_they_change(kind, counts):
    """Values have another form above 512 bytes, 1 KB and 3 KB, and above some numbers of items. Each form leaves undo steps of its own."""
    change = {
        "string": (lambda number, value: words("APPEND", "key", value), lambda number: words("SETRANGE", "key", 0, "x")),
        "hash": (lambda number, value: words("HSET", "key", number, value), lambda number: words("HDEL", "key", number)),
        "list": (lambda number, value: words(["LPUSH", "RPUSH"][number % 2], "key", value), lambda number: words("LPOP", "key")),
        "set": (lambda number, value: words("SADD", "key", b"%d" % number + value), lambda number: words("SPOP", "key")),
        "sorted set": (lambda number, value: words("ZADD", "key", number, value + b"%d" % number), lambda number: words("ZPOPMIN", "key")),
        "stream": (lambda number, value: words("XADD", "key", f"{number + 1}-1", "f", value), lambda number: words("XDEL", "key", "1-1")),
    }
    add, remove = change[kind]
    sizes = [(count, b"x" * length) for length in (1, 507, 508, 509, 1_020, 1_030, 3_060, 3_100) for count in (0, 1, 2)]
    for count, value in [*sizes, *((count + more, b"x") for count in counts for more in (-1, 0, 1))]:
        machine, other = newest(RedisStore), newest(RedisStore)
        numbers = iter(range(100_000))

        def run(*commands, machine=machine):
            return machine.execute(encode_call("run", [(0, 2, list(commands))]), 1_800_000_000_000_000_000, 1)[1]

        run(*(add(next(numbers), value) for _ in range(count)))
        then, past, refill = machine.snapshot(), machine.past(), other.refill()
        undos = [run(add(next(numbers), value)), run(remove(0)), run(add(next(numbers), value)), run(add(next(numbers), value))]
        for undo in undos:
            past.note(undo)
        past.forget(undos[-1])
        machine.undo(undos.pop())
        cursor = b""
        while cursor is not None:
            chunk, cursor = past.read(cursor, 1_000)
            if chunk:
                refill.add(chunk)
        refill.finish()
        assert other.snapshot() == then, (count, len(value))
        for undo in reversed(undos):
            machine.undo(undo)
        assert machine.snapshot() == then, (count, len(value))


def test_a_checkpoint_that_is_read_again_is_of_the_same_moment() -> None:
    """A replica reads each checkpoint for its digest. Another one that has lost its state reads it after that."""

    def run(time_ns: int, *commands: list[bytes]) -> Any:
        return machine.execute(encode_call("run", [(0, 2, list(commands))]), time_ns, 0)[1]

    machine, undos = newest(RedisStore), []
    run(1, *([b"SET", b"key%d" % number, b"then"] for number in range(3)))
    past, then = machine.past(), machine.snapshot()
    for _ in range(2):
        undos.append(run(2, [b"APPEND", b"key1", b" and now"], [b"DEL", b"key2"]))
        for undo in undos:
            past.note(undo)
        other, cursor = newest(RedisStore), b""
        refill = other.refill()
        while True:
            chunk, following = past.read(cursor, 50)
            if chunk:
                refill.add(chunk)
                if following is None:
                    break
                cursor = following
        refill.finish()
        assert other.snapshot() == then
        past = past.unread()
