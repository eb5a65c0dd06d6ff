"""An HTTP client with several addresses, silent peers, and proxies without a route."""

import asyncio
import socket
import threading
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import msgspec
import pytest

import stretto
from stretto.batteries import Locks
from stretto.client.http import blocking, pool, wire
from stretto.client.http.endpoint import Endpoint

URL = "http://gateway.test"
RELEASE = (Locks.release_lock, "a", 1)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response_only(self.server.status)
        self.send_header("Content-Type", wire.CONTENT_TYPE)
        self.end_headers()
        with suppress(ConnectionError):
            self.wfile.write(msgspec.msgpack.encode(wire.Executed([msgspec.msgpack.encode(True)], 1)))


@pytest.fixture
def healthy():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.status = 200
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.fixture
def frozen():
    """The kernel accepts its connections, and nobody reads them."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        yield listener


@pytest.fixture
def dns(monkeypatch):
    """The listeners that any name resolves to. While there are none, lookups hang."""

    def look_up(*_, **__):
        if not listeners:
            ended.wait()
            return []
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", listener.getsockname()) for listener in listeners]

    listeners, ended = [], threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    yield listeners
    ended.set()


@pytest.mark.thorough
def test_address_that_drops_packets_leaves_time_for_the_next(healthy, frozen, dns):
    frozen.listen(0)
    dns += [frozen, healthy.socket]
    with socket.socket() as filler, stretto.connect(URL, request_timeout_ms=4_000) as cluster:
        filler.connect(frozen.getsockname())  # a full backlog drops further SYNs
        assert cluster.call(*RELEASE)


def test_timeout_drops_idle_connections_and_prefers_another_address(healthy, frozen, dns):
    dns += [frozen, healthy.socket]
    channels = pool.Pool(Endpoint(URL))
    with ExitStack() as stack:
        for _ in range(3):
            stack.enter_context(channels.borrow(60))
    with pytest.raises(stretto.ClusterUnavailable), channels.borrow(60) as channel:
        channel.post(wire.Execute([b""], 1, False, 0), 0.001)
    with channels.borrow(60) as channel:
        assert channel.address.endpoint == healthy.server_address
    channels.close()


def test_lease_call_avoids_the_address_at_which_one_hangs(healthy, frozen, dns, monkeypatch):
    monkeypatch.setattr(pool, "_STALLED_S", 0)
    dns += [frozen, healthy.socket]
    with stretto.connect(URL, request_timeout_ms=60_000) as cluster:
        cluster.start(*RELEASE)
        with frozen.accept()[0] as stalled:
            stalled.recv(1)
            assert cluster.call(*RELEASE)


def test_lease_call_needs_no_thread_of_the_other_calls(healthy, dns, monkeypatch):
    monkeypatch.setattr(blocking, "MAX_IDLE", 0)
    dns.append(healthy.socket)

    async def main():
        async with stretto.connect_async(URL, request_timeout_ms=30_000) as cluster:
            return await cluster.call(*RELEASE)

    assert asyncio.run(main())


def test_silent_dns_ends_a_call_at_its_timeout_unless_addresses_are_known(healthy, dns, monkeypatch):
    monkeypatch.setattr("stretto.client.http.addresses._REFRESH_S", 0.01)
    with stretto.connect(URL, request_timeout_ms=60_000) as cluster:
        with pytest.raises(stretto.OutcomeUnknown) as raised:
            cluster.within(50).call(*RELEASE)
        assert not raised.value.may_have_happened
        dns.append(healthy.socket)
        assert cluster.call(*RELEASE)
        dns.clear()
        assert cluster.call(*RELEASE)


@pytest.mark.parametrize(("status", "is_outage"), [(404, True), (408, True), (429, True), (403, False)])
def test_refusal_by_a_proxy_is_an_outage_once_the_url_has_worked(healthy, dns, status, is_outage):
    dns.append(healthy.socket)
    with stretto.connect(URL, request_timeout_ms=60_000) as cluster:
        for error in (stretto.ConfigurationError, stretto.ClusterUnavailable if is_outage else stretto.ConfigurationError):
            healthy.status = status
            with pytest.raises(error):
                cluster.call(*RELEASE)
            healthy.status = 200
            assert cluster.call(*RELEASE)
