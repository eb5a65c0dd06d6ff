"""A gateway in front of a healthy cluster."""

import asyncio
import json
import shutil
import subprocess
from base64 import b64encode
from pathlib import Path

import msgspec
import pytest
from gateway_services import Desk, Item

import stretto
from stretto.batteries import Counters
from stretto.client.http import wire
from stretto.runtime.net.ports import free_ports
from support import forks
from support.hosting import Processes, local_config, patient
from support.http_gateways import running_gateway
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("http gateway")]


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    config = patient(local_config(1, protocol="adaptive", service="gateway_services:Office"))
    replicas = Processes(config, tmp_path_factory.mktemp("replicas"))
    yield config
    replicas.end()


@pytest.fixture(scope="module")
def gateway(config, tmp_path_factory):
    with running_gateway(config, tmp_path_factory.mktemp("gateway"), "--allow-host", "*.shop.test") as gateway:
        yield gateway


def read_event(response):
    """The fields of the next server-sent event."""
    while True:
        lines = [line.decode().partition(": ") for line in iter(lambda: response.readline().strip(), b"")]
        if lines[0][1]:
            return {name: value for name, _, value in lines}


def read_position(response):
    """The id of the heartbeat that comes next."""
    comment, field, end = (response.readline().decode() for _ in range(3))
    assert (comment, field[:4], end) == (":\n", "id: ", "\n")
    return field[4:-1]


@pytest.mark.smoke
def test_call_takes_and_returns_json(gateway):
    item = {"name": "tea", "picture": "AP8="}
    assert gateway.call("order", {"item": item}) == (200, {"result": item})
    assert gateway.call("echo", b"") == (200, {"result": None})
    assert gateway.call("echo", iter([b'{"val', b'ue": 1}'])) == (200, {"result": 1})


def test_brackets_in_strings_are_not_nesting(gateway):
    value = ["\\", '"' + "[" * 100, [[]] * 100]
    assert gateway.call("echo", {"value": value}) == (200, {"result": value})


@pytest.mark.parametrize(
    ("method", "body", "status", "argument"),
    [
        ("order", {}, 400, "item"),
        ("order", {"item": {"name": 1}}, 400, "item"),
        ("order", {"item": {"name": "a", "colour": "red"}}, 400, "item"),
        ("order", {"item": {"name": "a"}, "amount": 1}, 400, "amount"),
        ("order", {"item": {"name": "a"}, "count": 2**64}, 400, "count"),
        ("order?timeout_ms=soon", {}, 400, "timeout_ms"),
        ("echo?value=1", {}, 400, None),
        ("echo", b"[]", 400, None),
        ("echo", b'{"\xff": 1}', 400, None),
        ("echo", {"value": json.loads("[" * 64 + "]" * 64)}, 400, None),
        ("echo", {"value": "x" * 70_000}, 413, None),
        ("echo", [b" " * 100_000] * 6, 413, None),
        ("order", {"item": [0] * 70_000}, 413, None),
        ("missing", {}, 404, None),
    ],
)
def test_bad_input_is_refused(gateway, method, body, status, argument):
    actual, reply = gateway.call(method, body)
    assert (actual, reply["error"].get("argument"), reply["error"]["outcome"]) == (status, argument, "not_applied")


def test_large_body_is_refused_before_it_is_sent(gateway):
    assert gateway.call("echo", None, {"Content-Length": str(10**9)})[0] == 413


def test_errors_of_the_service_keep_their_type(gateway):
    error = {"type": "SoldOut", "message": "there are only 10", "outcome": "not_applied"}
    assert gateway.call("order", {"item": {"name": "a"}, "count": 11}) == (409, {"error": error})
    status, reply = gateway.call("order", {"item": {"name": "a"}, "count": 0})
    assert (status, reply["error"]["type"]) == (500, "OperationFailed")


@pytest.mark.parametrize(
    ("header", "value", "status"),
    [
        ("Content-Type", "text/plain", 415),
        ("Content-Type", "application/x-www-form-urlencoded", 415),
        ("Content-Type", "application/json; charset=utf-8", 200),
        ("Origin", "null", 403),
        ("Origin", "http://localhost", 403),
        ("Sec-Fetch-Site", "cross-site", 403),
        ("Host", "other.test", 403),
        ("Host", "127.0.0.1.other.test", 403),
        ("Host", "\xff", 403),
        ("Host", "localhost:1", 200),
        ("Host", "[::1]:1", 200),
        ("Host", "API.shop.test.:443", 200),
    ],
)
def test_web_pages_cannot_call(gateway, header, value, status):
    assert gateway.call("add_to_counter", {"name": value}, {header: value})[0] == status
    assert gateway.call("add_to_counter", {"name": value})[1]["result"] == (2 if status == 200 else 1)


def test_call_command_takes_the_url(gateway, tmp_path):
    call = ["call", "--config", gateway.url, "add_to_counter", "shell", "3"]
    assert forks.outcome(call, tmp_path)[0] == 2
    assert forks.outcome([*call, "--service", "stretto.batteries:Counters"], tmp_path) == (0, "3\n", "")


def test_get_calls_nothing(gateway):
    assert gateway.status("/call/echo") == 405


@pytest.mark.parametrize("kind", [wire.Execute, wire.ReadStale, wire.Subscribe, wire.Wait])
def test_invalid_msgpack_is_refused(gateway, kind):
    for body in (b"", b"\x81\xa1x" + b"\x91" * 100_000, msgspec.msgpack.encode(wire.Subscribe([], -1))):
        with gateway.open("POST", kind.path, body, {"Content-Type": wire.CONTENT_TYPE}) as response:
            assert response.status == 400


def test_events_stream_and_resume(gateway):
    with gateway.open("GET", "/events?topic=news") as response:
        gateway.call("order", {"item": {"name": "other"}})
        gateway.call("announce", {"topic": "news", "first": 1, "count": 2})
        first, second = read_event(response), read_event(response)
    assert json.loads(first["data"]) == {"topic": "news", "value": 1}
    with gateway.open("GET", "/events?topic=news", headers={"Last-Event-ID": first["id"]}) as response:
        assert read_event(response) == second
    assert gateway.status("/events?after=0-0-") == gateway.status("/events?after=x") == 400
    assert gateway.status("/events?after=1-0-" + "ab" * 16) == 410


def test_reader_resumes_from_a_heartbeat_without_a_gap_or_repetition(gateway):
    gateway.call("order", {"item": {"name": "other"}})  # opens a session, so the next log entry has the events
    with gateway.open("GET", "/events?topic=rare") as response:
        last_id = read_position(response)
    gateway.call("announce", {"topic": "rare", "first": 0, "count": 2})
    for expected in range(3):
        with gateway.open("GET", "/events?topic=rare", headers={"Last-Event-ID": last_id}) as response:
            last_id = read_position(response)
        gateway.call("announce", {"topic": "rare", "first": expected + 2, "count": 1})
        with gateway.open("GET", "/events?topic=rare", headers={"Last-Event-ID": last_id}) as response:
            event = read_event(response)
        assert json.loads(event["data"])["value"] == expected
        last_id = event["id"]


@pytest.mark.thorough
def test_reader_of_a_quiet_topic_resumes_after_others_filled_the_history(gateway):
    with gateway.open("GET", "/events?topic=quiet") as response:
        first_id = read_position(response)
        for _ in range(300):
            assert gateway.call("announce", {"topic": "x" * 60_000, "first": 0, "count": 1})[0] == 200
        assert gateway.status(f"/events?topic=quiet&after={first_id}") == 410
        wait_for(lambda: gateway.status(f"/events?topic=quiet&after={read_position(response)}") == 200, "the position has moved on")


@pytest.mark.thorough
def test_waiter_that_never_reacts_loses_its_turn(gateway):
    request = msgspec.msgpack.encode(wire.Wait("topic", "queue", 0))
    with gateway.open("POST", wire.Wait.path, request, {"Content-Type": wire.CONTENT_TYPE}) as response:
        assert wire.pop_frames(bytearray(response.read()))[-1].type == "EventsMissed"


def test_long_pipeline_keeps_its_order(gateway):
    with stretto.connect(gateway.url, request_timeout_ms=60_000) as cluster:
        pipeline = cluster.pipeline()
        for _ in range(5_000):
            pipeline.call(Counters.add_to_counter, "long pipeline")
        assert pipeline.run() == list(range(1, 5_001))


def test_pipeline_of_too_many_calls_is_refused_before_they_are_decoded(gateway):
    request = msgspec.msgpack.encode(wire.Execute([None] * 100_001, 1, False, 0))
    with gateway.open("POST", wire.Execute.path, request, {"Content-Type": wire.CONTENT_TYPE}) as response:
        assert response.status == 413


def test_openapi_follows_the_annotations(gateway):
    with gateway.open("GET", "/openapi.json") as response:
        document = json.load(response)
    order = document["paths"]["/call/order"]["post"]
    arguments = order["requestBody"]["content"]["application/json"]["schema"]
    item = {"$ref": "#/components/schemas/Item"}
    assert order["description"] == "Order an item."
    assert (arguments["properties"], arguments["required"]) == ({"item": item, "count": {"type": "integer"}}, ["item"])
    assert order["responses"]["200"]["content"]["application/json"]["schema"]["properties"] == {"result": item}
    assert document["components"]["schemas"]["Item"]["required"] == ["name"]


def test_passwords_and_roles(config, tmp_path):
    (tmp_path / "users").write_text("default writer secret\nada reader p@ss\n")
    reader = {"Authorization": "Basic " + b64encode(b"ada:p@ss").decode()}
    with running_gateway(config, tmp_path, "--users", tmp_path / "users") as gateway:
        assert [gateway.status(path) for path in ("/events", "/openapi.json", "/livez")] == [401, 401, 200]
        wait_for(lambda: gateway.status("/readyz", {"Host": "any.test"}) == 200, "the gateway is ready")
        for wrong in ("Bearer p@ss", "Bearer \xff", "Basic x", "secret"):
            assert gateway.call("echo", {}, {"Authorization": wrong})[0] == 401
        assert gateway.call("echo", {}, reader)[0] == 200
        assert gateway.call("add_to_counter", {"name": "roles"}, reader)[0] == 403
        with stretto.connect(gateway.url.replace("//", "//ada:p%40ss@")) as cluster:
            assert cluster.call(Desk.echo, 1) == 1
            with pytest.raises(stretto.NotPermitted):
                cluster.call(Counters.add_to_counter, "roles")
        with stretto.connect(gateway.url) as cluster, pytest.raises(stretto.ConfigurationError, match="password"):
            cluster.subscribe()
        assert gateway.call("add_to_counter", {"name": "roles"}, {"Authorization": "Bearer secret"}) == (200, {"result": 1})


@pytest.fixture
def tls_options(tmp_path):
    if shutil.which("openssl") is None:
        pytest.skip("openssl is not installed")
    request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=gateway -addext subjectAltName=IP:127.0.0.1 -keyout key -out certificate"
    subprocess.run(request.split(), cwd=tmp_path, check=True, capture_output=True)
    return [f"--{name}={tmp_path / name}" for name in ("certificate", "key")]


@pytest.mark.thorough
def test_tls_with_a_rotated_password(config, tmp_path, monkeypatch, tls_options):
    (tmp_path / "password-file").write_text("old")
    with running_gateway(config, tmp_path, *tls_options, f"--password-file={tmp_path}/password-file") as gateway:
        url = gateway.url.replace("https://", "https://:old@")
        with stretto.connect(url) as cluster, pytest.raises(stretto.ConfigurationError, match="SSL_CERT_FILE"):
            cluster.call(Desk.echo)
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "certificate"))
        with stretto.connect(url) as cluster, cluster.subscribe("tls") as events:
            cluster.call(Desk.order, Item("tls"))
            assert events.wait(60).value == 1
            (tmp_path / "password-file").write_text("newer")
            with pytest.raises(stretto.ConfigurationError, match="password"):
                wait_for(lambda: cluster.call(Desk.echo), "the old password is refused")


@pytest.mark.parametrize(("option", "fault"), [("--listen=0.0.0.0:0", "insecure"), ("--allow-host=shop:80", "not a host name")])
def test_wrong_use_exits_with_2(tmp_path, option, fault):
    status, _, error = forks.outcome(["gateway", "--config", "missing.toml", option], tmp_path)
    assert (status, fault in error) == (2, True)


@pytest.mark.thorough
def test_slow_subscriber_gets_every_event(gateway):
    with stretto.connect(gateway.url) as cluster, cluster.subscribe("many") as events:
        for first in range(0, 15_000, 500):
            cluster.call(Desk.announce, "many", first, 500)
        wait_for(lambda: events._is_full, "the subscription pauses")
        assert [events.wait(60).value for _ in range(15_000)] == list(range(15_000))


def test_async_call_does_not_overtake_a_subscription(gateway):
    async def main():
        async with asyncio.timeout(60), stretto.connect_async(gateway.url) as cluster:
            events = cluster.subscribe("early")
            await cluster.call(Desk.order, Item("early"))
            assert (await anext(events)).value == 1

    asyncio.run(main())


PRELUDES = {
    "gevent": "import gevent.monkey; gevent.monkey.patch_all()",
    "eventlet": "import warnings; warnings.simplefilter('ignore'); import eventlet; eventlet.monkey_patch()",
    "no Linux or aiohttp": """
import os, select, socket, sys, time
del select.epoll, time.CLOCK_BOOTTIME, os.eventfd, os.sched_getaffinity, socket.TCP_KEEPIDLE
sys.modules.update(dict.fromkeys(["aiohttp", "stretto.runtime.host", "stretto.runtime.net"]))
""",
}
PREFORK_PROGRAM = """
import os, sys, threading, time, stretto
from stretto.batteries import Counters, Queues, hold, take
cluster, name = stretto.connect(sys.argv[1], request_timeout_ms=60_000), sys.argv[2]

def work():
    with take(cluster, name), hold(cluster, name):
        before = cluster.call(Counters.add_to_counter, name)
        time.sleep(0.01)
        assert cluster.start(Counters.add_to_counter, name).result() == before + 1

events = cluster.subscribe()
cluster.call(Counters.add_to_counter, name)
child = os.fork()
threads = [threading.Thread(target=work) for _ in range(3)]
for thread in threads:
    thread.start()
for thread in threads:
    cluster.call(Queues.put_job, name, b"")
for thread in threads:
    thread.join()
if not child:
    events.close()
    cluster.close()
    sys.exit()
os.waitpid(child, 0)
cluster.call(Queues.put_job, name + " last", b"")
assert any(event.topic.endswith(" last") for event in events)
print(cluster.call(Counters.add_to_counter, name))
"""


@pytest.mark.thorough
@pytest.mark.parametrize("name", PRELUDES)
def test_locks_and_queues_in_a_preforking_program(gateway, start_python, name):
    program = start_python("-Wignore::DeprecationWarning", "-c", PRELUDES[name] + PREFORK_PROGRAM, gateway.url, name)
    assert program.communicate(timeout=120) == ("14\n", "")


LATE_PATCH_PROGRAM = """
import sys, time, stretto
from stretto.batteries import Counters, Queues, hold, work
import stretto.client.http.blocking, stretto.client.http.feed
{patch}
import threading
name, done, stalls = sys.argv[2], [], []

def trace(frame, event, function):
    if event == "c_call" and type(getattr(function, "__self__", None)).__module__ in ("_thread", "_queue"):
        if frame.f_globals["__name__"].startswith("stretto"):
            stalls.append((frame.f_globals["__name__"], function.__qualname__))

def handle(job):
    with hold(cluster, name):
        before = cluster.call(Counters.add_to_counter, name)
        time.sleep(0.01)
        assert cluster.start(Counters.add_to_counter, name).result() == before + 1
    done.append(job)

sys.setprofile(trace)
with stretto.connect(sys.argv[1], request_timeout_ms=60_000) as cluster, work(cluster, name, handle, limit=4):
    time.sleep(0.2)
    for _ in range(8):
        cluster.call(Queues.put_job, name, b"")
    while len(done) < 8:
        time.sleep(0.01)
print(len(done), set(stalls))
"""


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["gevent", "eventlet"])
def test_workers_and_locks_use_no_native_lock_if_patches_follow_the_import(gateway, start_python, name):
    """A wait for a native lock or queue would stop all green threads."""
    program = start_python("-Wignore", "-c", LATE_PATCH_PROGRAM.format(patch=PRELUDES[name]), gateway.url, f"late {name}")
    assert program.communicate(timeout=120) == ("8 set()\n", "")


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["gevent", "eventlet"])
def test_green_threads_wait_over_tls(config, tmp_path, monkeypatch, tls_options, start_python, name):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "certificate"))
    with running_gateway(config, tmp_path, *tls_options) as gateway:
        program = start_python("-Wignore::DeprecationWarning", "-c", PRELUDES[name] + PREFORK_PROGRAM, gateway.url, f"{name} with TLS")
        assert program.communicate(timeout=120) == ("14\n", "")


OTHER_TLS_PROGRAM = """
import http.client, sys, time, stretto
own = http.client.HTTPSConnection("127.0.0.1", int(sys.argv[2]))
own.request("GET", "/livez")
own.getresponse().read()
with stretto.connect(sys.argv[1], request_timeout_ms=60_000) as cluster:
    cluster.subscribe().close()
    time.sleep(0.1)  # the subscription's green thread fails now
    own.sock.settimeout(0.01)
    try:
        own.sock.recv(1)
    except OSError as error:
        print(type(error).__name__)
"""


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["gevent", "eventlet"])
def test_a_closed_subscription_breaks_no_tls_connection_of_other_green_threads(
    config, tmp_path, monkeypatch, tls_options, start_python, name
):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "certificate"))
    with running_gateway(config, tmp_path, *tls_options) as gateway:
        program = start_python("-Wignore", "-c", PRELUDES[name] + OTHER_TLS_PROGRAM, gateway.url, str(gateway.port))
        assert program.communicate(timeout=120) == ("TimeoutError\n", "")


@pytest.mark.thorough
def test_stale_read_reaches_an_observer(config, gateway, start_stretto, tmp_path):
    (tmp_path / "cluster.toml").write_text(config.to_toml())
    [port] = free_ports("127.0.0.1", 1)
    start_stretto(
        "replica", f"--config={tmp_path}/cluster.toml", f"--at=127.0.0.1:{port}", f"--data={tmp_path}/data", cwd=Path(__file__).parent
    )
    with stretto.connect(gateway.url, request_timeout_ms=60_000) as cluster:
        assert cluster.stale(60).call(Desk.echo, 7).value == 7
