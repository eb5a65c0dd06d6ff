"""Commands of several clients that share a call."""

import asyncio
import socket

import msgspec

from stretto.redis.together import Together


def test_a_call_takes_along_what_the_next_iteration_reads():
    async def scenario():
        loop = asyncio.get_running_loop()
        submitted = loop.create_future()
        together = Together("run", lambda call, done: submitted.set_result(call), 1_000, lambda make_calls: make_calls())
        ours, theirs = socket.socketpair()
        with ours, theirs:
            loop.add_reader(ours, lambda: together.add([ours.recv(100)], print))
            theirs.send(b"second")
            together.add([b"first"], print)
            call = await submitted
            loop.remove_reader(ours)
        return msgspec.msgpack.decode(msgspec.msgpack.encode(call))

    assert asyncio.run(asyncio.wait_for(scenario(), 60)) == ["run", [[b"first"], [b"second"]]]
