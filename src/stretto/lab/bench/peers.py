"""The systems that Stretto is compared with: Redis and etcd, on loopback, with their data in a temporary directory."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException
from importlib import import_module
from importlib.metadata import version
from pathlib import Path
from shutil import which
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from stretto.core.errors import StrettoError
from stretto.lab.bench.writer import HOST, post_json
from stretto.lab.support.children import interrupts_blocked
from stretto.runtime.net.ports import free_ports

_START_TIMEOUT_S = 60
_ETCD_MEMBERS = 3

_REQUIREMENTS = {
    "redis": ("redis-server", "redis", "redis hiredis"),
    "etcd": ("etcd", "pyetcd", "etcd-sdk-python protobuf"),
    "etcd-http": ("etcd", "http.client", ""),
}
"""For each peer: its server program, its client's module, and the packages that provide the client."""


class Servers(NamedTuple):
    """A running system."""

    client: str  # the name of its client in `stretto.lab.bench.writer`
    address: str  # a loopback port, or the configuration file of a Stretto cluster
    processes: Sequence[int]
    description: str


def missing(peer: str) -> str | None:
    """Why a peer cannot be measured on this machine; None if it can."""
    program, module, packages = _REQUIREMENTS[peer]
    if which(program) is None:
        return f"{program} is not on the PATH"
    try:
        import_module(module)
    except ImportError:
        return f"its client is not installed: pip install {packages}"
    return None


def start_redis(stack: ExitStack, *, replicas: int = 0, on_disk: bool = False) -> Servers:
    """Start a Redis primary, and wait until its replicas acknowledge writes. `stack` stops them."""
    import redis

    primary, *others = free_ports(HOST, 1 + replicas)
    command = ["redis-server", "--bind", HOST, "--save", "", "--repl-diskless-sync-delay", "0"]
    if on_disk:
        command += ["--appendonly", "yes", "--appendfsync", "always"]
    servers = [_Server(stack, [*command, "--port", str(primary)])]
    with redis.Redis(HOST, primary) as client:
        info = _wait_for(client.info, servers, redis.RedisError)
        servers += [_Server(stack, [*command, "--port", str(port), "--replicaof", HOST, str(primary)]) for port in others]
        _wait_for(lambda: client.set("ready", 1) and client.wait(replicas, 100) == replicas, servers, redis.RedisError)
    description = f"Redis {info['redis_version']} through redis-py {version('redis')}"
    if replicas:
        description += f", with {replicas} replicas and WAIT 1"
    return Servers("redis-wait" if replicas else "redis", str(primary), [server.process.pid for server in servers], description)


def start_etcd(stack: ExitStack, client: str = "etcd") -> Servers:
    """Start an etcd cluster with default settings. Clients get the leader's address, which saves them a hop. `stack` stops it."""
    ports = free_ports(HOST, _ETCD_MEMBERS)  # the port after each is free too
    peer_urls = {port: f"http://{HOST}:{port + 1}" for port in ports}
    servers = []
    for port, peer_url in peer_urls.items():
        settings = {
            "name": port,
            "listen-client-urls": f"http://{HOST}:{port}",
            "advertise-client-urls": f"http://{HOST}:{port}",
            "listen-peer-urls": peer_url,
            "initial-advertise-peer-urls": peer_url,
            "initial-cluster": ",".join(f"{name}={url}" for name, url in peer_urls.items()),
        }
        servers.append(_Server(stack, ["etcd", *(f"--{name}={value}" for name, value in settings.items())]))

    def find_leader() -> tuple[int, str] | None:
        for port in ports:
            status = _post(port, "/v3/maintenance/status", {})
            if status.get("leader") == status["header"]["member_id"]:
                return port, status["version"]
        return None

    leader, release = _wait_for(find_leader, servers, OSError, HTTPException)
    way = f"pyetcd {version('etcd-sdk-python')} (gRPC)" if client == "etcd" else "its JSON gateway and http.client"
    description = f"etcd {release} through {way}, with {_ETCD_MEMBERS} members"
    return Servers(client, str(leader), [server.process.pid for server in servers], description)


def start_gateway(stack: ExitStack, cluster: Servers) -> Servers:
    """Start an HTTP gateway for a Stretto cluster. It counts as one more server. `stack` stops it."""
    [port] = free_ports(HOST, 1)
    gateway = _Server(stack, [sys.executable, "-m", "stretto", "gateway", "--config", cluster.address, "--listen", f"{HOST}:{port}"])
    _wait_for(partial(_post, port, "/call/get", {"key": ""}), [gateway], OSError, HTTPException)
    description = f"{cluster.description}, through one stretto gateway and http.client"
    return Servers("http", str(port), [*cluster.processes, gateway.process.pid], description)


def _post(port: int, path: str, body: object) -> Any:
    with closing(HTTPConnection(HOST, port, timeout=_START_TIMEOUT_S)) as connection:
        return post_json(connection, path, body)


class _Server:
    """A server process in a temporary directory. `stack` kills it and removes the directory."""

    def __init__(self, stack: ExitStack, command: Sequence[str]) -> None:
        self.program = command[0]
        directory = stack.enter_context(TemporaryDirectory(prefix="stretto-bench-"))
        self._log = Path(directory, "log")
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD_")}  # etcd reads settings there
        with self._log.open("wb") as log, interrupts_blocked():
            # Linux may share the CPU between sessions rather than processes, and each replica of Stretto has its own session too.
            self.process = subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log, start_new_session=True)
            stack.callback(self.process.wait)
            stack.callback(self.process.kill)

    def check(self) -> None:
        """Raise StrettoError if the process has exited."""
        if self.process.poll() is not None:
            last_line = self._log.read_text(encoding="utf-8", errors="replace").strip().rpartition("\n")[2]
            raise StrettoError(f"{self.program} exited with status {self.process.returncode}: {last_line}")


def _wait_for(probe: Callable[[], Any], servers: Sequence[_Server], *transient: type[Exception]) -> Any:
    """Return the first true result of `probe`. Raises StrettoError if a server exits first, or after a timeout."""
    deadline = time.monotonic() + _START_TIMEOUT_S
    while time.monotonic() < deadline:
        time.sleep(0.05)
        for server in servers:
            server.check()
        with suppress(*transient):
            if result := probe():
                return result
    raise StrettoError(f"{servers[0].program} was not ready within {_START_TIMEOUT_S} s")
