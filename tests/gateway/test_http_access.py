"""The limits of HTTP connections: before a login, at the limit of files, and after their user has changed."""

import resource
import socket
from base64 import b64encode
from contextlib import ExitStack
from http.client import IncompleteRead
from pathlib import Path

import msgspec
import pytest
from gateway_services import Desk

import stretto
from stretto.client.http import wire
from stretto.runtime.net.pending_logins import MAX_LOGIN_BYTES
from support.hosting import Processes, local_config, patient
from support.http_gateways import running_gateway
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("http access")]

ANN = {"Authorization": f"Basic {b64encode(b'ann:of-ann').decode()}"}


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    config = patient(local_config(1, protocol="adaptive", service="gateway_services:Office"))
    replicas = Processes(config, tmp_path_factory.mktemp("replicas"))
    yield config
    replicas.end()


@pytest.fixture
def gateway(config, tmp_path):
    (tmp_path / "users").write_text("ann writer of-ann\n")
    with running_gateway(config, tmp_path, "--users", tmp_path / "users") as gateway:
        yield gateway


def connect(gateway):
    return socket.create_connection(("127.0.0.1", gateway.port), 20)  # less than the deadline of a login


def test_connection_without_a_password_gets_one_small_request(gateway):
    endless = (b"GET / HTTP/1.1\r\n" + b"Padding: %b\r\n" % (b"x" * 4_000) * 10)[:MAX_LOGIN_BYTES]
    twice = [b"GET %b HTTP/1.1\r\nHost: localhost\r\n\r\n" % path * 2 for path in (b"/events", b"/livez", b"/readyz")]
    for request, statuses in zip([endless, *twice], [{431}, {401}, {200}, {200, 503}], strict=True):
        with connect(gateway) as connection, connection.makefile("rb") as stream:
            connection.sendall(request)
            _, response = stream.read().split(b"HTTP/1.1 ")
        assert int(response[:3]) in statuses
    body = {"value": "x" * 60_000}
    assert (gateway.call("echo", body)[0], gateway.call("echo", body, ANN)[0]) == (401, 200)


def test_malformed_request_is_not_logged(gateway):
    with connect(gateway) as connection, connection.makefile("rb") as stream:
        connection.sendall(b"GET / HTTP/1.1\r\nAuthorization Bearer sesame\r\n\r\n")
        assert stream.read().split()[1] == b"400"
    gateway.process.terminate()
    assert "sesame" not in gateway.process.stderr.read()


def test_silent_connections_do_not_shut_out_a_user(gateway):
    resource.prlimit(gateway.process.pid, resource.RLIMIT_NOFILE, (128, 128))
    with gateway.open("GET", "/events?topic=tea", headers=ANN) as events, ExitStack() as opened:
        silent = [opened.enter_context(connect(gateway)) for _ in range(200)]
        assert silent[0].recv(1) == b""
        assert gateway.call("order", {"item": {"name": "tea"}}, ANN)[0] == 200
        assert any(line.startswith(b"data:") for line in events)


def test_streams_beyond_the_limit_get_503_while_calls_and_probes_are_served(gateway):
    """128 files allow 64 connections. The refused callers keep theirs open."""
    resource.prlimit(gateway.process.pid, resource.RLIMIT_NOFILE, (128, 128))
    python = {**ANN, "Content-Type": wire.CONTENT_TYPE}
    kinds = [
        ("GET", "/watch/echo", None, ANN),
        ("GET", "/events", None, ANN),
        *(("POST", each.path, msgspec.msgpack.encode(each), python) for each in (wire.Subscribe(["tea"], None), wire.Wait("tea", None, 0))),
    ]
    with ExitStack() as opened:
        responses = [opened.enter_context(gateway.open(*kind)) for kind in kinds * 40]
        assert [response.status for response in responses] == [200] * 57 + [503] * 103
        error = msgspec.json.decode(responses[-1].read())["error"]
        assert (error["type"], error["outcome"]) == ("ClusterUnavailable", "not_applied")
        assert "limit of 57 streams" in error["message"]
        assert (gateway.status("/livez"), gateway.call("announce", {"topic": "other", "first": 0, "count": 1}, ANN)[0]) == (200, 200)
        assert any(line.startswith(b"data:") for line in responses[1]), "an open stream goes on"
    wait_for(lambda: gateway.status("/events", ANN) == 200, "closed streams count no more")


def test_idle_connections_do_not_shut_out_a_user(gateway):
    resource.prlimit(gateway.process.pid, resource.RLIMIT_NOFILE, (128, 128))
    with ExitStack() as opened:
        assert {opened.enter_context(gateway.open("POST", "/call/echo", "{}", ANN)).status for _ in range(150)} == {200}


def test_a_stream_that_nobody_reads_is_closed(config, tmp_path, monkeypatch):
    """The gateway is a fork, so it has the shorter time too. The unread events fit into its kernel's buffer."""
    monkeypatch.setattr("stretto.gateway.connections._UNREAD_MS", 300)
    with running_gateway(config, tmp_path) as gateway, socket.socket() as unread, gateway.open("GET", "/events?topic=calm") as calm:
        unread.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1)
        unread.connect(("127.0.0.1", gateway.port))
        unread.sendall(b"GET /events?topic=unread HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert unread.recv(100).split()[1] == b"200"
        assert gateway.call("announce", {"topic": "unread", "first": 0, "count": 500})[0] == 200
        gateways_end = f":{gateway.port:04X} 0100007F:{unread.getsockname()[1]:04X}"
        wait_for(lambda: gateways_end not in Path("/proc/net/tcp").read_text(), "the gateway's end is closed")
        gateway.call("announce", {"topic": "calm", "first": 0, "count": 1})
        assert any(line.startswith(b"data:") for line in calm)


def test_changed_users_apply_to_open_streams(gateway, config, tmp_path):
    wait = msgspec.msgpack.encode(wire.Wait("lock", "queue", 0))
    with (
        gateway.open("GET", "/events?topic=tea", headers=ANN) as events,
        gateway.open("POST", wire.Wait.path, wait, ANN | {"Content-Type": wire.CONTENT_TYPE}) as queued,
        stretto.connect(config) as cluster,
    ):
        (tmp_path / "users").write_text("ann reader changed\n")
        with pytest.raises(IncompleteRead):
            queued.read()
        cluster.call(Desk.announce, "tea", 0, 1)
        assert any(line.startswith(b"data:") for line in events)
        (tmp_path / "users").write_text("")
        with pytest.raises(IncompleteRead):
            events.read()


def test_stale_reads_obey_max_request_bytes(gateway, config):
    for target in (config, gateway.url.replace("//", "//ann:of-ann@")):
        with stretto.connect(target, request_timeout_ms=30_000) as cluster, pytest.raises(stretto.RequestTooLarge):
            cluster.stale(5).call(Desk.echo, bytes(config.limits.max_request_bytes))
