"""A peer may leave at any moment of a large message. No exception may reach the event loop, since a replica ends for that."""

import asyncio
import socket

from hosting import Note, local_config
from stretto.core.config import Limits
from stretto.runtime.net import tcp


def test_a_connection_may_break_just_when_it_has_room_again(play, monkeypatch):
    resume, broken = tcp._Peer.resume_writing, []

    def break_and_resume(peer):
        if not peer._transport.get_write_buffer_size():  # so the next write goes to the socket
            peer._transport.get_extra_info("socket").shutdown(socket.SHUT_WR)
            broken.append(peer)
        resume(peer)

    async def scenario(hosting):
        one, other = hosting.replica(0), hosting.replica(1)
        one.port.send(1, Note(1, bytes(16_000_000)))
        await hosting.until(lambda: other.got or (broken and not one.port.transport.streams.peers))
        await asyncio.sleep(0)

    monkeypatch.setattr(tcp._Peer, "resume_writing", break_and_resume)
    play(local_config(3, limits=Limits(max_request_bytes=16 << 20)), scenario)
    assert broken
