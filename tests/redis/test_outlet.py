"""The sending side of a connection, with clients that read slowly or go suddenly."""

import asyncio
import shutil
import socket
import ssl
import subprocess

import pytest

from stretto.redis.outlet import Outlet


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
