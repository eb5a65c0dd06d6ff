"""The invalidations that a caching client receives."""

import asyncio

import pytest

import stretto.redis.store  # noqa: F401 (it fills the table of commands)
from stretto.redis.gateway.tracking import Repeater, keys_read


@pytest.mark.parametrize("name", [b"EVAL", b"EVAL_RO", b"EVALSHA_RO", b"FCALL_RO"])
def test_a_script_may_have_read_its_keys(name):
    assert keys_read([[name, b"script", b"2", b"a", b"b", b"argument"], [b"SCRIPT", b"FLUSH"], [b"SET", b"c", b"1"]]) == [b"a", b"b"]


def test_the_memory_of_a_key_is_read_from_it():
    assert keys_read([[b"MEMORY", b"USAGE", b"a", b"SAMPLES", b"0"], [b"MEMORY", b"DOCTOR"]]) == [b"a"]


def test_repeated_notices_do_not_pile_up():
    async def scenario():
        told = asyncio.Queue()
        repeater = Repeater(0.01, told.put_nowait)
        for key in (b"a", b"b", b"a", b"c", b"b"):
            repeater.add([key])
        return [await told.get(), await told.get()]

    assert asyncio.run(scenario()) == [[b"a"], [b"b", b"a", b"c"]]
