"""A peer may leave at any moment of a large message. No exception may reach the event loop, since a replica exits for that."""

import asyncio
import socket

from stretto.core.config import Limits
from stretto.runtime.net.send_queue import SendQueue
from support.hosting import Note, local_config


def test_connection_may_break_when_writing_resumes(play, monkeypatch):
    resume, broken = SendQueue.resume, []

    def break_and_resume(queue):
        if not queue._transport.get_write_buffer_size():  # so the next write goes to the socket
            queue._transport.get_extra_info("socket").shutdown(socket.SHUT_WR)
            broken.append(queue)
        resume(queue)

    async def scenario(hosting):
        one, other = hosting.replica(0), hosting.replica(1)
        one.port.send(1, Note(1, bytes(16_000_000)))
        await hosting.until(lambda: other.got or (broken and not one.port.transport.streams.peers))
        await asyncio.sleep(0)

    monkeypatch.setattr(SendQueue, "resume", break_and_resume)
    play(local_config(3, limits=Limits(max_request_bytes=16 << 20)), scenario)
    assert broken


def test_a_client_has_a_stream_only_to_a_member_that_accepts_its_connection(play):
    async def scenario(hosting):
        hosting.replica(0)
        client = hosting.client().port
        assert not any([client.ensure_stream(0), client.ensure_stream(1)])
        await hosting.until(lambda: client.ensure_stream(0))
        assert not client.ensure_stream(1)

    play(local_config(3), scenario)
