"""A server's listening sockets, and the limit of its files."""

import asyncio
import errno
import logging
import socket
import ssl

import pytest

from stretto.runtime.net.listener import Server, listeners_at
from stretto.runtime.net.pending_logins import PendingLogins
from stretto.runtime.system.error_policy import Failures


class Listener(socket.socket):
    """Has a file for one connection. The next accept fails once."""

    accepts = 0

    def accept(self):
        self.accepts += 1
        if self.accepts == 3:  # the second finds no connection
            raise OSError(errno.EMFILE, "Too many open files")
        return super().accept()


def test_stalled_handshake_is_evicted_for_the_next_client():
    async def main():
        listener, opened = Listener(), asyncio.Event()
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        listener.setblocking(False)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server = Server(
            [listener], lambda: opened.set() or asyncio.Protocol(), tls, Failures(logging.getLogger("stretto.test")), PendingLogins()
        )
        probe, first = await asyncio.open_connection(*listener.getsockname())
        await opened.wait()
        _, second = await asyncio.open_connection(*listener.getsockname())
        assert await asyncio.wait_for(probe.read(), 30) == b""
        first.close()
        second.close()
        server.close()

    asyncio.run(main())


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this machine has no IPv6")
def test_ipv6_wildcard_also_accepts_ipv4():
    [wildcard] = asyncio.run(listeners_at("::", 0, 1))
    with wildcard, socket.create_connection(("127.0.0.1", wildcard.getsockname()[1])) as client:
        assert client.getpeername()[1] == wildcard.getsockname()[1]


def test_address_that_the_machine_lacks_is_skipped_unless_it_is_the_only_one(monkeypatch):
    """The kernel refuses ::1 as it does in a container without IPv6."""

    def bind(sock, address, plain=socket.socket.bind):
        if sock.family == socket.AF_INET6:
            raise OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address")
        plain(sock, address)

    found = [(socket.AF_INET6, socket.SOCK_STREAM, 6, "", ("::1", 0, 0, 0)), (socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", 0))]
    monkeypatch.setattr(socket.socket, "bind", bind)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *arguments, **options: found)
    [listener] = asyncio.run(listeners_at("localhost", 0, 1))
    with listener:
        assert listener.getsockname()[0] == "127.0.0.1"
    del found[1]
    with pytest.raises(OSError, match=r"(?i)address"):
        asyncio.run(listeners_at("localhost", 0, 1))


def test_accepted_connection_sends_without_delay():
    """With Nagle's algorithm, the second of two small replies would wait 40 ms for a delayed ACK."""
    [listener] = asyncio.run(listeners_at("127.0.0.1", 0, 1))
    listener.settimeout(60)
    with listener, socket.create_connection(listener.getsockname()), listener.accept()[0] as accepted:
        assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
