"""The sending side of a connection, with clients that read slowly or go suddenly."""

import asyncio
import shutil
import socket
import ssl
import subprocess

import pytest

from stretto.redis.gateway import output_buffer
from stretto.redis.gateway.output_buffer import Outlet


class Transport:
    """Keeps what is written until the test reads it."""

    def __init__(self):
        self.unread, self.is_aborted = 0, False

    def write(self, data):
        self.unread += len(data)

    def get_write_buffer_size(self):
        return self.unread

    def abort(self):
        self.is_aborted = True


@pytest.mark.parametrize("more", [b"", bytes(20)])
def test_only_a_client_that_reads_nothing_is_closed(monkeypatch, more):
    """`more`: what comes meanwhile, as messages do."""
    monkeypatch.setattr(output_buffer, "UNREAD_SECONDS", 0)

    async def scenario():
        sender, transport = Outlet(), Transport()
        sender._transport = transport
        sender.write(bytes(1_000))
        sender.pause_writing()
        for _ in range(10):
            transport.unread -= 10
            sender.write(more)
            await asyncio.sleep(0)
        assert not transport.is_aborted
        for _ in range(10):
            sender.write(more)
            await asyncio.sleep(0)
        assert transport.is_aborted

    asyncio.run(scenario())


@pytest.mark.processes
@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")
def test_a_client_of_tls_has_gone_at_each_step_of_its_end(tmp_path):
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-subj", "/CN=gateway"]
    subprocess.run(["openssl", "req", "-x509", *key, "-keyout", "key", "-out", "public"], cwd=tmp_path, check=True, capture_output=True)
    ours = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    ours.load_cert_chain(tmp_path / "public", tmp_path / "key")
    theirs = ssl.create_default_context(cafile=tmp_path / "public")

    async def scenario():
        loop, sender = asyncio.get_running_loop(), Outlet()
        with socket.create_server(("127.0.0.1", 0)) as listener:
            there = socket.create_connection(listener.getsockname())
            here, _ = listener.accept()
        (client, _), _ = await asyncio.gather(
            loop.create_connection(asyncio.Protocol, sock=there, ssl=theirs, server_hostname="gateway"),
            loop.connect_accepted_socket(lambda: sender, here, ssl=ours),
        )
        assert not sender.has_gone
        client.abort()
        while not sender.has_gone:
            await asyncio.sleep(0)
        for _ in range(10):
            await asyncio.sleep(0)
            assert sender.has_gone

    asyncio.run(scenario())
