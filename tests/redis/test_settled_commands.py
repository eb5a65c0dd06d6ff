"""The store settles a read by its keys, and only if its reply holds without any of the uncommitted entries."""

import os
from random import Random

import pytest
from oracle import Drawing

from stretto.redis.store import READING, RedisStore
from stretto.services.definition import operation
from support.uncommitted import Uncommitted

SEED = int(os.environ.get("STRETTO_SEED", "1"))
MS = 1_000_000


def batch(*commands, database=0):
    return [(database, 2, [command.encode().split() for command in commands])]


@pytest.mark.release
@pytest.mark.parametrize("rounds", [5, pytest.param(500, marks=pytest.mark.thorough)])
def test_random_commands_are_settled_only_if_they_hold_at_every_position(rounds):
    print(f"STRETTO_SEED={SEED}")
    random, log, settled = Random(SEED), Uncommitted(RedisStore, step_ns=100 * MS), 0
    anything, reading = Drawing(random), Drawing(random)
    reading.entries = [entry for entry in reading.entries if entry.name in READING]

    def any_write():
        return ([(0, 2, [anything.command() for _ in range(random.randint(1, 3))]) for _ in range(random.randint(1, 2))],)

    for _ in range(rounds):
        for _ in range(random.randint(1, 4)):
            log.write_batch("run", [any_write() for _ in range(random.choice((1, 1, 2)))])
        log.commit(random.randrange(log.uncommitted))
        keys = sorted(log.machine.service.keys.databases[0].keys.items)
        reads = [*(reading.command() for _ in range(20)), *([name, key] for key in keys for name in (b"DUMP", b"PEXPIRETIME"))]
        calls = [([(0, 2, [command])],) for command in reads]
        settled += sum(log.are_settled("read", calls)[:20])
        log.are_settled("read", random.sample(calls, len(calls)), batch_size=2)
    assert settled > 5 * rounds


@pytest.mark.parametrize(
    ("write", "read", "is_settled"),
    [
        ("SET a 1", "GET b", True),
        ("SET a 1", "GET lasting", True),
        ("SET a 1", "GET a", False),
        ("SET a 1", "MGET b a", False),
        ("SET a 1", "DBSIZE", False),
        ("SET a 1", "KEYS *", False),
        ("SET a 1", "SCAN 0", False),
        ("SET a 1", "PTTL lasting", False),
        ("RPUSH list 2", "HGETALL hash", True),
        ("RPUSH list 2", "LLEN list", False),
        ("SET weight1 2", "SORT_RO list GET weight*", False),
        ("PERSIST lasting", "PEXPIRETIME lasting", False),
        ("DEL b", "EXISTS b", False),
        ("RENAME b c", "GET c", False),
        ("EVAL redis.call('SET','b','2') 0", "GET b", False),
        ("EVAL redis.call('SET','b','2') 0", "GET a", True),
        ("SWAPDB 0 1", "GET b", False),
        ("FLUSHDB", "GET b", False),
        ("PUBLISH channel text", "GET b", False),
    ],
)
def test_only_the_keys_that_a_command_reads_decide(write, read, is_settled):
    log = Uncommitted(RedisStore, step_ns=MS)
    log.write("run", batch("SET b 1", "SET lasting 1 EX 100", "RPUSH list 1", "HSET hash f 1"))
    log.commit()
    log.write("run", batch(write))
    assert log.is_settled("read", batch(read)) == is_settled


def test_a_key_of_another_database_does_not_count():
    log = Uncommitted(RedisStore)
    log.write("run", batch("SET a 1", database=1))
    assert log.are_settled("read", [(batch("GET a", database=number),) for number in (0, 1)]) == [True, False]


def test_a_transaction_names_its_keys():
    log = Uncommitted(RedisStore)
    log.write("transact", 0, 2, [], [[b"SET", b"a", b"1"], [b"INCR", b"b"]])
    assert log.are_settled("read", [(batch(f"GET {key}"),) for key in "abc"]) == [False, False, True]


class TwoBatches(RedisStore):
    @operation
    def set_both(self) -> None:
        self.run(batch("SET a 1"))
        self.run(batch("SET b 1"))


def test_an_operation_that_runs_the_store_twice_names_all_its_keys():
    log = Uncommitted(TwoBatches)
    log.write("set_both")
    assert log.are_settled("read", [(batch(f"GET {key}"),) for key in "abc"]) == [False, False, True]


def test_a_write_stays_known_if_a_checkpoint_is_loaded_and_the_write_is_executed_again():
    """A replica does not note an entry again whose hash it knows."""
    log = Uncommitted(RedisStore)
    machine, (chunks, place) = log.machine, ([], b"")
    past = machine.past()
    while place is not None:
        chunk, place = past.read(place, 1 << 20)
        chunks += [chunk] if chunk else []
    log.write("run", batch("SET a 1"))
    assert not log.is_settled("read", batch("GET a"))
    refill = machine.refill()
    for chunk in chunks:
        refill.add(chunk)
    refill.finish()
    machine.execute(log.codec.encode("run", (batch("SET a 1"),)), 1, 0)
    assert not log.settling.run(machine.query, log.codec.encode("read", (batch("GET a"),)))[1]
