"""A long pipeline travels in several operations, so that other clients are served between them."""

import asyncio
from unittest.mock import MagicMock, Mock

import msgspec
import pytest

from stretto.redis.gateway import server  # noqa: F401, it registers the gateway's own commands
from stretto.redis.gateway.backlog import Backlog
from stretto.redis.gateway.connection import Client, Shared
from stretto.redis.gateway.pause import Pause
from stretto.redis.gateway.write_fence import WriteFence
from stretto.redis.resp.replies import encode
from stretto.redis.store import Answer
from stretto.runtime.net.users import WRITER


def batches_of(commands):
    """The commands of each call that a connection makes, if all these arrive at once."""
    batches, replies = [], []

    def call(call, done):
        batches.append(call[-1])
        replies.append(lambda: done(msgspec.msgpack.encode(Answer(len(call[-1]), 0, 0, b""))))

    async def serve():
        backend = Mock(call=call, largest_command=1 << 24, write_backlog=Backlog(), write_fence=WriteFence(), pause=Pause(lambda: None))
        client = Client(backend, Shared(Mock(commands=0, monitors=set()), Mock(count=0), Mock(**{"unnamed.role": WRITER})))
        transport = Mock(asyncio.Transport, get_extra_info=MagicMock(), get_write_buffer_size=lambda: 0)
        client.connection_made(transport)
        client.data_received(b"".join(encode(command, 2) for command in commands))
        while replies:
            replies.pop()()

    asyncio.run(serve())
    return batches


def repeated(command, count):
    return [[*command.split(), b"%d" % number] for number in range(count)]


@pytest.mark.parametrize(
    ("commands", "sizes"),
    [
        (repeated(b"evalsha digest 0", 70), [29, 29, 12]),
        (repeated(b"ZADD key 1", 1_300), [1_250, 50]),
        (repeated(b"SET key", 2_000), [2_000]),
        (repeated(b"SET key", 200) + repeated(b"FCALL name 0", 1), [201]),
        (repeated(b"RPUSH key" + b" element" * 30_000, 2), [1, 1]),
    ],
)
def test_a_pipeline_is_divided_by_cost_and_keeps_its_order(commands, sizes):
    batches = batches_of(commands)
    assert list(map(len, batches)) == sizes
    assert [command for batch in batches for command in batch] == commands


def test_a_long_transaction_is_one_operation():
    scripts = repeated(b"EVALSHA digest 0", 150)
    assert batches_of([[b"MULTI"], *scripts, [b"EXEC"]]) == [scripts]
