"""The replies of the store during a memory alarm."""

import shlex

import pytest

from stretto.redis.store import RedisStore
from stretto.services.codec import ServiceCodec
from stretto.services.service import newest

CODEC = ServiceCodec(RedisStore)
OOM = b"-OOM command not allowed when used memory > 'maxmemory'."


def commands(*lines):
    return [[word.encode() for word in shlex.split(line)] for line in lines]


def call(machine, method, *arguments):
    return CODEC.decode(method, machine.execute(CODEC.encode(method, arguments), 1, 0)[0])


def run(machine, *lines):
    return [answer.reply for answer in call(machine, "run", [(0, 2, [command]) for command in commands(*lines)])]


@pytest.fixture
def full():
    machine = newest(RedisStore)
    run(machine, "SET old 1", "RPUSH jobs a", "XGROUP CREATE stream group $ MKSTREAM")
    machine.set_memory_alarm(True)
    return machine


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("GET old", b"$1"),
        ("DEL old", b":1"),
        ("EXPIRE old 5", b":1"),
        ("PUBLISH channel text", b":"),
        ("rpush jobs b", OOM),
        ("RPOPLPUSH jobs active", b"$1"),
        ("XGROUP DESTROY stream group", b":1"),
        ("XGROUP create stream other $", OOM),
        ("FUNCTION LOAD code", OOM),
        ("EVAL \"return redis.call('set', 'a', 1)\" 0", OOM),
        ("EVAL \"redis.call('del', 'old') return redis.call('set', 'a', 1)\" 0", b"+OK"),
        ('EVAL "#!lua\nreturn 1" 0', OOM),
        ('EVAL "#!lua flags=no-writes\nreturn 1" 0', b":1"),
        ("EVAL \"#!lua flags=allow-oom\nreturn redis.call('set', 'a', 1)\" 0", b"+OK"),
    ],
)
def test_each_command_is_judged_alone(full, line, reply):
    first, second = run(full, line, "SET new 1")
    assert first.startswith(reply)
    assert second == OOM + b"\r\n"


def test_transaction_fails_as_a_whole_until_the_alarm_ends(full):
    arguments = 0, 2, [], commands("DEL old", "SET new 1")
    assert call(full, "transact", *arguments).reply.startswith(b"-EXECABORT Transaction discarded because of: OOM")
    full.set_memory_alarm(False)
    assert call(full, "transact", *arguments).reply == b"*2\r\n:1\r\n+OK\r\n"
