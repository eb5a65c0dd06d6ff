"""Puts replicas, an observer and both gateways through a mix of uses twice, and checks that the second time leaves no garbage.

It needs no pytest, so that `make dist-check` can run it on the newest Python: `python -m support.garbage`, in `tests`.
"""

import json
import os
import signal
import socket
import struct
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

from msgspec.structs import replace

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.core.config import Limits, Timeouts
from stretto.runtime.admin.metrics import metrics_or_none
from stretto.runtime.net.ports import free_ports
from support.bootstrap import begin
from support.publishing_services import Shop
from support.resp import wire
from support.waiting import wait_for

HOST, LARGE, CLIENTS = "127.0.0.1", bytes(30_000), 5
OF_CONNECTIONS = ("stretto.gateway", "stretto.redis", "stretto.client", "stretto.runtime", "aiohttp", "socket")
ENVIRONMENT = {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTHONHASHSEED": "0"}


class Carts(stretto.Service):
    """Timers, and enough mutable values for a checkpoint of several chunks."""

    def __init__(self) -> None:
        self.carts = stretto.Map[int, list[bytes]]()
        self.expiry = stretto.Timers[int](self._expire)
        self.carts.update({number: [LARGE] for number in range(30)})

    @stretto.operation
    def open(self, number: int) -> None:
        self.carts[number] = []
        self.expiry.start(number, 0)

    def _expire(self, number: int) -> None:
        del self.carts[number]


App = stretto.combine(KeyValueStore, Shop, Carts)


class Deployment(ExitStack):
    """A cluster of three with an observer and an HTTP gateway, and a Redis of one replica with its gateway."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.processes = folder, {}

    def start(self):
        self.config = self._init(".", "--http --service support.garbage:App")
        self._init("redis", "--redis --replicas 1")
        self.http_port, self.redis_port, observer_port = free_ports(HOST, 3)
        self.observer = HOST, observer_port
        (self.folder / "observer.toml").write_text(replace(self.config, http=None).to_toml())
        for index in range(3):
            self._spawn(f"replica {index}", f"replica --index {index} --data {index}.data")
        self._spawn("Redis replica", "replica --config redis/cluster.toml --index 0 --data redis.data")
        begin(self.config)
        begin(self.folder / "redis" / "cluster.toml")
        self._spawn("observer", f"replica --config observer.toml --at {HOST}:{observer_port} --data observer.data")
        self._spawn("HTTP gateway", f"gateway --listen {HOST}:{self.http_port}")
        self._spawn("Redis gateway", f"redis --config redis/cluster.toml --listen {HOST}:{self.redis_port}")
        wait_for(lambda: all(self.metrics(index).get("in_service") and self.metrics(index).get("joining") for index in range(3)))
        wait_for(lambda: is_listening(self.http_port) and is_listening(self.redis_port))

    def _init(self, directory, options):
        self.command(f"cluster init {directory} --durability disk --no-multicast {options}")
        file = self.folder / directory / "cluster.toml"
        config = replace(stretto.load_config(file), limits=Limits(checkpoint_operations=50), timeouts=Timeouts(request_timeout_ms=60_000))
        file.write_text(config.to_toml())
        return config

    def command(self, words):
        subprocess.run([sys.executable, "-m", "stretto", *words.split()], cwd=self.folder, env=os.environ | ENVIRONMENT, check=True)

    def _spawn(self, name, words):
        process = subprocess.Popen([sys.executable, "-m", "support.census", *words.split()], cwd=self.folder, env=os.environ | ENVIRONMENT)
        self.processes[name] = self.enter_context(process)
        self.callback(process.kill)

    @contextmanager
    def without_last_replica(self):
        self.processes["replica 2"].kill()
        self.processes["replica 2"].wait()
        yield
        self._spawn("replica 2", "replica --index 2 --data 2.data")
        wait_for(lambda: self.metrics(2).get("in_service"))

    def metrics(self, index):
        return metrics_or_none(self.config, index, 10) or {}

    def census(self):
        """By the name of each process; see `support.census`."""
        found = {}
        for name, process in self.processes.items():
            file = self.folder / f"census-{process.pid}"
            process.send_signal(signal.SIGWINCH)
            wait_for(file.exists, f"{name} has written no census")
            found[name] = json.loads(file.read_text())
            file.unlink()
        return found


def is_listening(port):
    with socket.socket() as probe:
        return not probe.connect_ex((HOST, port))


def visit_as_client(deployment):
    observer = "{}:{}".format(*deployment.observer)
    with stretto.connect(deployment.config) as cluster, cluster.subscribe() as events, cluster.subscribe(observer=observer) as observed:
        cluster.call(KeyValueStore.put, b"large", LARGE)
        assert cluster.call(KeyValueStore.get, b"large") == cluster.stale(0).call(KeyValueStore.get, b"large").value == LARGE
        cluster.call(Carts.open, 0)
        cluster.call(Shop.order, "tea")
        next(events), next(observed)
        for failing in (Shop.refuse, Shop.look):
            with suppress(stretto.ApplicationError):
                cluster.call(failing)


def probe(address):
    """Health checks close or reset their connection, and may speak another protocol."""
    for data, resets in ((b"", False), (b"", True), (b"GET / HT", True)):
        with socket.create_connection(address) as connection:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
            connection.sendall(data)


def http_status(address, path, body=None):
    with closing(HTTPConnection(*address, timeout=60)) as connection:
        connection.request("POST" if body else "GET", path, body, {"Content-Type": "application/json"})
        with connection.getresponse() as response:
            return response.status


def visit_listeners(deployment):
    config, gateway = deployment.config, (HOST, deployment.http_port)
    endpoints = [config.http.place(port) for _, port in config.places]
    for address in (*config.places, *endpoints, deployment.observer, gateway, (HOST, deployment.redis_port)):
        probe(address)
    for address in (*endpoints, gateway):
        for path in ("/livez", "/readyz", "/metrics", "/status", "/events"):
            http_status(address, path)
    assert http_status(gateway, "/call/remark", json.dumps({"text": "x" * len(LARGE)})) == 200
    assert http_status(gateway, "/call/refuse", "{}") >= 400
    assert http_status(gateway, "/call/remark", "{") == 400


def visit_redis(deployment):
    commands = [b"SET key " + LARGE, b"GET key", b"INCR key", b"EVAL error() 0", b"BLPOP list 0.01", b"PUBLISH news x", b"SUBSCRIBE news"]
    with socket.create_connection((HOST, deployment.redis_port), 60) as connection, connection.makefile("rb") as replies:
        connection.sendall(b"".join(wire(*command.split()) for command in commands))
        assert b"subscribe\r\n" in replies


def change_view_and_fetch(deployment):
    """Pause the leader and the observer, until the others have dropped the entries that they lack. Returns whether the former fetched."""
    leader = deployment.metrics(0)["leader"]
    before, others = deployment.metrics(leader), [index for index in range(3) if index != leader]
    with stretto.connect(deployment.config) as cluster:
        with ExitStack() as paused:
            for name in (f"replica {leader}", "observer"):
                deployment.processes[name].send_signal(signal.SIGSTOP)
                paused.callback(deployment.processes[name].send_signal, signal.SIGCONT)
            while any(deployment.metrics(index)["log_start"] < before["last_position"] + 100 for index in others):
                for _ in range(50):
                    cluster.call(KeyValueStore.put, b"small", b"value")
        committed = deployment.metrics(others[0])["committed"]
        wait_for(lambda: deployment.metrics(leader)["committed"] >= committed)
        cluster.stale(0).call(KeyValueStore.get, b"small")
    return deployment.metrics(leader)["checkpoints_installed"] > before["checkpoints_installed"]


def use(deployment):
    with deployment.without_last_replica():  # connections to it are refused
        visit_as_client(deployment)
    for _ in range(CLIENTS):
        visit_as_client(deployment)
        visit_listeners(deployment)
        visit_redis(deployment)
    wait_for(lambda: change_view_and_fetch(deployment), "no replica has fetched a checkpoint")
    deployment.command("backup make state.backup")
    (deployment.folder / "state.backup").unlink()


def check(folder):
    with Deployment(folder) as deployment:
        deployment.start()
        use(deployment)
        first = deployment.census()
        use(deployment)
        second = deployment.census()
    for name, census in second.items():
        if "gateway" in name:  # it has no large state, so Python's own policy frees its cycles
            assert census["collects_all"], f"the {name} has changed the collector's settings"
            grown = Counter(census["alive"]) - Counter(first[name]["alive"])
            kept = {kind: count for kind, count in grown.items() if count >= CLIENTS and kind.startswith(OF_CONNECTIONS)}
            assert not kept, f"the {name} keeps objects of clients that have left: {kept}"
        else:
            assert not census["unreachable"], f"{name} has left cycles: {census['unreachable']}"


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        check(Path(temporary))
