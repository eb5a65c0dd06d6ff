"""The commands of job queues do not walk a backlog. Work is counted in calls, since time depends on the machine."""

import sys
from random import Random

import pytest

from stretto.core.state_machine import encode
from stretto.redis.data import packed_list
from stretto.redis.data.values import List
from stretto.redis.store import RedisStore
from stretto.services.service import newest
from stretto.services.undo_log import roll_back

JOBS = 4_000


def run(machine, command, time_ns=10**18):
    return machine.execute(encode(("run", [(0, 2, [command.encode().split()])])), time_ns, 1)


@pytest.fixture(scope="module")
def backlog():
    machine = newest(RedisStore)
    run(machine, "RPUSH list " + " ".join(f"job{number}" for number in range(JOBS)))
    run(machine, "ZADD delayed " + " ".join(f"{number} job{number}" for number in range(JOBS)))
    run(machine, "ZADD few 1 job7")
    for number in range(1, 1_000):
        run(machine, f"XADD stream {number} field value")
    run(machine, "XGROUP CREATE stream group 0")
    run(machine, "XREADGROUP GROUP group worker STREAMS stream >")
    return machine


@pytest.mark.parametrize(
    ("command", "reply"),
    [
        ("LREM list 1 job20", b":1\r\n"),
        ("LREM list -1 job3980", b":1\r\n"),
        ("LPOS list job20", b":20\r\n"),
        ("LPOS list job3980 RANK -1 COUNT 1", b"*1\r\n:3980\r\n"),
        ("LPOS list job20 MAXLEN 20", b"$-1\r\n"),
        ("LINDEX list -20", b"job3980"),
        ("ZINTER 2 delayed few WITHSCORES", b"job7\r\n$1\r\n8\r\n"),
        ("XPENDING stream group IDLE 500 - + 1", b"1-0\r\n$6\r\nworker"),
    ],
)
def test_command_and_its_undo_visit_few_elements(backlog, monkeypatch, command, reply):
    calls, unpack, profiler = [], packed_list._unpack, sys.getprofile()
    monkeypatch.setattr(packed_list, "_unpack", lambda chunk: unpack(chunk))  # a profiler misses the calls that `map` makes of C code
    sys.setprofile(lambda frame, event, argument: calls.append(event))
    try:
        result, undo = run(backlog, command, 10**18 + 10**9)
        backlog.undo(undo)
    finally:
        sys.setprofile(profiler)
    assert reply in result
    assert calls.count("call") < 300


@pytest.mark.parametrize(("length", "inserts"), [(12, False), (300, False), (300, True)])
def test_removals_from_a_list_are_undone_in_each_storage(length, inserts):
    random, journal, history = Random(6), [], []
    value = List(journal.append)
    value.load(b"%020d" % number for number in range(length))
    if inserts:
        value.insert(5, b"inserted")
    while plain := list(value.items):
        history.append((len(journal), plain))
        start, stop = sorted(random.sample(range(len(plain) + 1), 2))
        assert value.slice(start, stop) == plain[start:stop]
        indices = sorted(set(random.choices(range(start, stop), k=random.randint(1, 4))))
        value.drop(indices)
        assert list(value.items) == [item for index, item in enumerate(plain) if index not in indices]
    for steps, plain in reversed(history):
        roll_back(journal[steps:][::-1])
        del journal[steps:]
        assert list(value.items) == plain
