"""What Stretto promises on macOS and Windows. Run this file there, with `stretto[testing]` installed.

It uses unittest, since the fixtures of the suite need Linux. GATEWAY_URL may name a gateway of an empty key-value store; without it, a
small server in this process takes the HTTP client's calls.
"""

import asyncio
import io
import os
import socket
import sys
import threading
import unittest
from contextlib import chdir, contextmanager, redirect_stderr, redirect_stdout
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory

from msgspec import msgpack

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.batteries import Locks, Queues, hold, take
from stretto.cli.main import run
from stretto.client.http import wire
from stretto.testing import EmbeddedCluster, check_service, local

STORE = "stretto.apps.kv:KeyValueStore"
NEED_LINUX = (
    "cluster init new", "cluster up", "cluster down", "begin", "replica --index 0", "kv get a", "call get a", "data list", "lock a -- b",
    "torture", "demo --redis", "demo --comparison",
)  # fmt: skip


class Alarms(stretto.Service):
    def __init__(self) -> None:
        self.timers = stretto.Timers[str](self._ring)

    @stretto.operation
    def start(self, name: str, seconds: float) -> None:
        self.timers.start(name, seconds)

    def _ring(self, name: str) -> None:
        self.publish("rung", name)


class Recursive(stretto.Service):
    @stretto.operation
    def count(self) -> int:
        def depth(left):
            return left and depth(left - 1) + 1

        return depth(3_000)


def command(line):
    """The exit status and the output of a command, in the encoding that a pipe has on Windows."""
    output = io.TextIOWrapper(io.BytesIO(), "cp1252")
    with redirect_stdout(output), redirect_stderr(output):
        status = run(line.split())
    output.seek(0)
    return status, output.read()


@contextmanager
def gateway_url():
    if url := os.environ.get("GATEWAY_URL"):
        yield url
        return
    replica = EmbeddedCluster(KeyValueStore).replica

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            request = msgpack.decode(self.rfile.read(int(self.headers["Content-Length"])), type=wire.Execute)
            body = msgpack.encode(wire.Executed(life=1, outcomes=[replica.execute(each) for each in request.operations]))
            self.send_response_only(200)
            self.send_header("Content-Type", wire.CONTENT_TYPE)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


async def increment(target):
    async with stretto.connect_async(target, request_timeout_ms=60_000) as cluster:
        return await cluster.call(KeyValueStore.increment, b"n")


class InNewDirectory(unittest.TestCase):
    def setUp(self):
        self.enterContext(chdir(self.enterContext(TemporaryDirectory())))
        reserved = self.enterContext(socket.socket())
        reserved.bind(("127.0.0.1", 0))
        Path("cluster.toml").write_text(f'service = "{STORE}"\n[[replicas]]\nhost = "127.0.0.1"\nport = {reserved.getsockname()[1]}\n')


class Quick(InNewDirectory):
    def test_embedded_cluster(self):
        assert asyncio.run(increment(KeyValueStore)) == 1
        with stretto.connect(Recursive) as cluster:
            assert cluster.call(Recursive.count) == 3_000

    def test_timers_fire_in_real_time_and_when_the_clock_advances(self):
        embedded = EmbeddedCluster(Alarms)
        with stretto.connect(embedded) as cluster, cluster.subscribe() as events:
            cluster.call(Alarms.start, "late", 3_600.0)
            cluster.call(Alarms.start, "soon", 0.01)
            assert events.wait(60).value == "soon"
            embedded.advance(3_600)
            assert events.wait(60).value == "late"

    def test_locks_and_queues(self):
        with stretto.connect(Locks) as cluster, hold(cluster, "report") as lock:
            assert lock.left_s > 0
        with stretto.connect(Queues) as cluster:
            cluster.call(Queues.put_job, "mail", b"x")
            with take(cluster, "mail", timeout=60) as job:
                assert job.value == b"x"

    def test_testing_tools(self):
        assert local(KeyValueStore).increment(b"n") == 1
        check_service(KeyValueStore, max_examples=2)

    def test_calls_through_a_gateway(self):
        with gateway_url() as url:
            with stretto.connect(url, request_timeout_ms=60_000) as cluster:
                assert cluster.call(KeyValueStore.increment, b"n") == 1
            assert asyncio.run(increment(url)) == 2
            assert command(f"call --config {url} --service {STORE} increment n") == (0, "3\n")
            assert command(f"kv get --config {url} n") == (0, "3\n")

    def test_simulations(self):
        for line in ("simulate --operations 20", "demo --no-comparison --seconds 1 --sessions 2"):
            status, output = command(line)
            assert status == 0, output

    def test_other_commands_say_that_they_need_linux(self):
        for line in (*NEED_LINUX, *(("status", "keys new", "log resume a", "backup make a") if sys.platform == "win32" else ())):
            with self.subTest(line):
                status, output = command(line)
                assert (status, output.count("\n"), "Linux" in output) == (2, 1, True), output
        assert os.listdir() == ["cluster.toml"]

    def test_native_connections_name_the_gateway(self):
        for connect in (stretto.connect, stretto.connect_async):
            with self.assertRaisesRegex(stretto.ConfigurationError, "needs Linux; run `stretto gateway`"):  # noqa: PT027
                connect("cluster.toml")


class Demo(InNewDirectory):
    def test_every_part_says_that_it_is_simulated(self):
        status, output = command("demo")
        assert (status, output.count("(simulated)"), "Every reply was correct" in output) == (0, 3, True), output


class Workers(InNewDirectory):
    """A stand-in cannot run these, since it does not extend to child processes."""

    def test_fuzz(self):
        status, output = command("fuzz --runs 1 --seed 1 --operations-per-run 20 --workers 1")
        assert status == 0, output


if __name__ == "__main__":
    unittest.main()
