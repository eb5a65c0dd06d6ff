"""DUMP and RESTORE between this store and a real Redis, with values of every type and of sizes that are kept in different forms."""

import shutil
from contextlib import closing

import pytest
from oracle import Connection, Store, running_server

needs_server = pytest.mark.skipif(
    shutil.which("redis-server") is None, reason="redis-server is not installed: apt-get install redis-server"
)
TEXTS = (b"", b"5", b"-129", b"70000", b"-5000000000", b"a" * 60, b"repeated " * 30, b"b" * 5_000, bytes(range(256)))


def filling(counts):
    """Commands that fill a key each."""
    for index, text in enumerate(TEXTS):
        yield [b"SET", b"string-%d" % index, text]
    for count in counts:
        numbers = [b"%d" % (number * 37 - 1_000) for number in range(count)]
        words = [text + number for text, number in zip(TEXTS * count, numbers, strict=False)]
        for kind, items in (("numbers", numbers), ("words", words)):
            key = f"-{kind}-{count}".encode()
            yield [b"RPUSH", b"list" + key, *items]
            yield [b"SADD", b"set" + key, *items]
            yield [b"HSET", b"hash" + key, *(part for item in items for part in (item, item))]
            scores = (b"%g" % (index * 0.37 - 10) for index in range(count))
            yield [b"ZADD", b"zset" + key, *(part for score, item in zip(scores, items, strict=True) for part in (score, item))]


def contents(ask, key):
    kind = ask([b"TYPE", key])[1]
    command = {
        b"string": [b"GET", key],
        b"list": [b"LRANGE", key, b"0", b"-1"],
        b"set": [b"SMEMBERS", key],
        b"hash": [b"HGETALL", key],
        b"zset": [b"ZRANGE", key, b"0", b"-1"],
    }[kind]
    _, found = ask(command)
    if kind == b"hash":
        found = list(zip(found[::2], found[1::2], strict=True))
    return sorted(found) if kind in (b"set", b"hash") else found


@pytest.mark.processes
@pytest.mark.thorough
@needs_server
@pytest.mark.parametrize("most", [600, pytest.param(3_000, marks=pytest.mark.thorough)])
def test_dumps_are_interchangeable_with_redis(most):
    store = Store()

    def ours(command):
        return store.call(command, 2)

    with running_server() as server:
        connection = Connection(server.port)
        theirs = connection.call
        for command in filling((1, 100, 130, most)):
            key = command[1]
            for source, target in ((ours, theirs), (theirs, ours)):
                source([b"DEL", key])
                source(command)
                target([b"DEL", key])
                assert target([b"RESTORE", key, b"0", source([b"DUMP", key])[1]]) == ("+", b"OK"), key
                assert contents(target, key) == contents(source, key), key
        _, dumped = theirs([b"DUMP", b"hash-words-130"])
        for words in (
            [b"RESTORE", b"hash-words-130", b"0", dumped],
            [b"RESTORE", b"new", b"-1", dumped],
            [b"RESTORE", b"new", b"x", dumped],
            [b"RESTORE", b"new", b"0", dumped[:-1]],
            [b"RESTORE", b"new", b"0", dumped, b"X"],
            [b"RESTORE", b"new", b"0", b""],
            [b"RESTORE", b"new", b"1000", dumped, b"REPLACE", b"IDLETIME", b"5"],
            [b"RESTORE", b"new", b"1", dumped, b"REPLACE", b"ABSTTL"],
            [b"EXISTS", b"new"],
            [b"DUMP", b"none"],
            [b"MEMORY", b"USAGE", b"none"],
        ):
            assert ours(words) == theirs(words), words
        for key in (b"string-7", *(b"%b-words-%d" % (kind, most) for kind in (b"list", b"hash", b"set", b"zset"))):
            size, expected = (int(ask([b"MEMORY", b"USAGE", key, b"SAMPLES", b"0"])[1]) for ask in (ours, theirs))
            assert expected / 2.5 < size < expected * 2.5, key
        connection.close()


@pytest.mark.processes
@needs_server
def test_an_element_whose_size_just_fits_two_bytes_does_not_end_its_list():
    store, items = Store(), [b"first", b"x" * 16_378, b"last"]
    with running_server() as server, closing(Connection(server.port)) as connection:
        connection.call([b"CONFIG", b"SET", b"list-max-listpack-size", b"-5"])
        connection.call([b"RPUSH", b"list", *items])
        store.call([b"RESTORE", b"list", b"0", connection.call([b"DUMP", b"list"])[1]], 2)
    assert store.call([b"LRANGE", b"list", b"0", b"-1"], 2) == ("*", [("$", item) for item in items])


@pytest.mark.thorough
def test_damaged_texts_are_refused():
    store = Store()
    for command in filling(counts=(1, 20)):
        store.call(command, 2)
        _, dumped = store.call([b"DUMP", command[1]], 2)
        for index in range(0, len(dumped), max(1, len(dumped) // 10)):
            damaged = dumped[:index] + bytes((dumped[index] ^ 1,)) + dumped[index + 1 :]
            assert store.call([b"RESTORE", b"new", b"0", damaged], 2)[0] == "-"
