"""A command that is interrupted at any line leaves the store as it was."""

import sys
from contextlib import suppress
from itertools import count

import pytest

from stretto.core.state_machine import Interrupted
from stretto.redis.store import RedisStore
from stretto.services.codec import ServiceCodec
from stretto.services.service import newest

CODEC = ServiceCodec(RedisStore)
COMMANDS = (
    *("LPOP list 2", "LREM list 1 3x", "LTRIM list 1 -2", "LINSERT list BEFORE 3x new", "LMOVE list list LEFT RIGHT", "LSET list 1 new"),
    *("HSET hash 1 a new b", "HDEL hash 1", "SADD set new", "SPOP set", "SMOVE set other 1x", "ZADD ranks 9 1x 2 new", "ZPOPMIN ranks"),
    *("XADD stream MAXLEN 1 3-0 a b", "XREADGROUP GROUP g d STREAMS stream >", "XACK stream g 1-0", "XCLAIM stream g d 0 1-0"),
    *("XDEL stream 1-0", "XGROUP DELCONSUMER stream g c", "SET text new EX 9", "APPEND text more", "RENAME list text", "DEL hash"),
    *("PERSIST text", "SWAPDB 0 1", "FLUSHALL", "PUBLISH channel text", "EVAL return(redis.call('LPOP','list')) 0"),
)


def call_of(*commands):
    return CODEC.encode("run", ([(0, 2, [command.encode().split() for command in commands])],))


def filled(size):
    machine = newest(RedisStore)
    values, pairs = (" ".join(form.format(number) for number in range(size)) for form in ("{0}x", "{0} {0}x"))
    collections = f"RPUSH list {values}", f"SADD set {values}", f"HSET hash {pairs}", f"ZADD ranks {pairs}"
    stream = "XADD stream 1-0 a b", "XADD stream 2-0 a b", "XGROUP CREATE stream g 0", "XREADGROUP GROUP g c COUNT 1 STREAMS stream >"
    machine.execute(call_of(*collections, *stream, "SET text old EX 99", "CONFIG SET notify-keyspace-events KA"), 1, 1)
    machine.events.clear()
    return machine


def interrupted(machine, call, line):
    """Execute the call, and interrupt it as soon as is allowed from this line on. Returns its result if it ends before."""
    lines, previous = count(), sys.gettrace()

    def trace(frame, event, _):
        if event == "line" and next(lines) >= line:
            machine.interrupt(frame)
        return trace

    sys.settrace(trace)
    try:
        with suppress(Interrupted):
            return machine.execute(call, 1, 1)[0]
    finally:
        sys.settrace(previous)
        sys.setprofile(None)


@pytest.mark.grid(in_ci=14)
@pytest.mark.thorough
@pytest.mark.parametrize("size", [5, 300])
@pytest.mark.parametrize("command", COMMANDS)
def test_a_command_that_is_interrupted_changes_nothing(command, size):
    machine, undisturbed, call = filled(size), filled(size), call_of(command)
    before, line = machine.snapshot(), 0
    while (result := interrupted(machine, call, line)) is None:
        assert (machine.snapshot(), machine.events) == (before, []), line
        line += 1 + line // 300
    assert line > 0
    assert result == undisturbed.execute(call, 1, 1)[0]
    assert (machine.snapshot(), machine.events) == (undisturbed.snapshot(), undisturbed.events)
