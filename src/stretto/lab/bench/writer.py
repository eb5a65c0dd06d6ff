"""The client program of `stretto bench --workers`. It forks the worker processes, and has them write for one window at a time.

    benchmark                      this program
        |<------- "ready\\n" ----------|
        |---- "WARM_UP SECONDS\\n" --->|  all workers write for that long
        |<----- figures, as JSON -----|  one line, or {"error": TEXT}; and so on until its input ends

It also runs on the code of other checkouts, so it uses only the public API that every release has.
"""

from __future__ import annotations

import asyncio
import json
import multiprocessing
import signal
import sys
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.client import HTTPConnection, HTTPException
from importlib import import_module
from itertools import cycle
from multiprocessing.connection import Connection
from threading import local
from time import monotonic, process_time
from typing import Any

import stretto
from stretto.apps.kv import KeyValueStore

HOST = "127.0.0.1"
VALUE = b"x" * 100
KEYS_PER_PROCESS = 500
_TIMEOUT_S = 10

Put = Callable[[bytes, bytes], object]


class Window:
    """The writes of one process until `end`. Those that return before `begin` are the warm-up. Times are seconds of `monotonic`."""

    def __init__(self, keys: Iterator[bytes], begin: float, end: float) -> None:
        self.keys = keys
        self.begin = begin
        self.end = end
        self.latencies: list[float] = []
        self.outside: list[float] = []  # the latencies of writes that returned before or after the window

    def is_open(self, now: float) -> bool:
        """Whether to make another write. A process that starts late still makes one."""
        return now < self.end or not (self.latencies or self.outside)

    def record(self, called: float) -> None:
        """Note that a write has just returned. Any thread may call this."""
        now = monotonic()
        latencies = self.latencies if self.begin <= now < self.end else self.outside
        latencies.append(now - called)


# Blocking clients


def _stretto_put(file: str) -> Put:
    return stretto.connect(file).service(KeyValueStore).put


def _redis_put(port: str) -> Put:
    import redis

    return redis.Redis(HOST, int(port)).set


def _redis_wait_put(port: str) -> Put:
    import redis

    client = redis.Redis(HOST, int(port))

    def put(key: bytes, value: bytes) -> None:
        pipeline = client.pipeline(transaction=False)  # one round trip for both commands
        pipeline.set(key, value)
        pipeline.wait(1, _TIMEOUT_S * 1000)
        _, acknowledged = pipeline.execute()
        if not acknowledged:
            raise TimeoutError(f"no replica acknowledged a write within {_TIMEOUT_S} s")

    return put


def etcd_client(port: int) -> Any:
    """A gRPC client of the etcd member at this loopback port."""
    return import_module("pyetcd").client(HOST, port, timeout=_TIMEOUT_S, grpc_options=[("grpc.enable_http_proxy", 0)])


def _etcd_put(port: str) -> Put:
    put: Put = etcd_client(int(port)).put
    return put


def post_json(connection: HTTPConnection, path: str, body: object) -> Any:
    """Return the decoded reply. Raises HTTPException unless its status is 200."""
    connection.request("POST", path, json.dumps(body).encode(), {"Content-Type": "application/json"})
    response = connection.getresponse()
    reply = response.read()
    if response.status != 200:
        raise HTTPException(f"status {response.status}: {reply.decode(errors='replace').strip()}")
    return json.loads(reply)


def _http_put(path: str, port: str) -> Put:
    """The JSON gateways of Stretto and etcd take the same body. Each thread keeps one connection."""
    thread = local()

    def put(key: bytes, value: bytes) -> None:
        if not hasattr(thread, "connection"):
            thread.connection = HTTPConnection(HOST, int(port), timeout=_TIMEOUT_S)
        post_json(thread.connection, path, {"key": b64encode(key).decode(), "value": b64encode(value).decode()})

    return put


_CLIENTS: dict[str, Callable[[str], Put]] = {
    "stretto": _stretto_put,
    "redis": _redis_put,
    "redis-wait": _redis_wait_put,
    "etcd": _etcd_put,
    "http": partial(_http_put, "/call/put"),
    "etcd-http": partial(_http_put, "/v3/kv/put"),
}


# Kinds of concurrency. Each returns a function that fills one window.


def _blocking(put: Put) -> Callable[[Window], None]:
    def write(window: Window) -> None:
        while window.is_open(called := monotonic()):
            put(next(window.keys), VALUE)
            window.record(called)

    return write


def _threads(put: Put, count: int) -> Callable[[Window], object]:
    pool = ThreadPoolExecutor(count)
    return lambda window: list(pool.map(_blocking(put), [window] * count))


def _tasks(file: str, count: int) -> Callable[[Window], None]:
    async def connect() -> Any:
        return stretto.connect_async(file).service(KeyValueStore)

    async def write(window: Window) -> None:
        while window.is_open(called := monotonic()):
            await store.put(next(window.keys), VALUE)
            window.record(called)

    async def write_all(window: Window) -> None:
        await asyncio.gather(*(write(window) for _ in range(count)))

    runner = asyncio.Runner()
    store = runner.run(connect())
    return lambda window: runner.run(write_all(window))


def _futures(file: str, count: int) -> Callable[[Window], None]:
    cluster = stretto.connect(file)

    def write(window: Window) -> None:
        while window.is_open(monotonic()):
            started = [(monotonic(), cluster.start(KeyValueStore.put, next(window.keys), VALUE)) for _ in range(count)]
            for called, future in started:
                future.result()
                window.record(called)

    return write


def _connect(client: str, address: str, kind: str, count: int) -> Callable[[Window], object]:
    if kind == "tasks":
        return _tasks(address, count)
    if kind == "futures":
        return _futures(address, count)
    put = _CLIENTS[client](address)
    return _threads(put, count) if kind == "threads" else _blocking(put)


# Processes


def _work(number: int, parent: Connection, inherited: Sequence[Connection], load: tuple[str, str, str, int]) -> None:
    """The main function of a worker process."""
    for connection in inherited:
        connection.close()  # so that every worker exits if the parent is killed
    keys = cycle([b"%d:%d" % (number, key) for key in range(KEYS_PER_PROCESS)])
    try:
        write = _connect(*load)
        while True:
            window = Window(keys, *parent.recv())
            cpu_before = process_time()
            write(window)
            cpu = process_time() - cpu_before
            parent.send((len(window.latencies) + len(window.outside), cpu, window.latencies))
    except Exception as error:
        parent.send(f"{type(error).__name__}: {error}")
        parent.recv()  # the parent may still be about to send the first window


def _measure(workers: Sequence[Connection], warm_up_s: float, seconds: float) -> dict[str, Any]:
    """Run one window. `calls` and `cpu_s` include its warm-up."""
    begin = monotonic() + warm_up_s
    for worker in workers:
        worker.send((begin, begin + seconds))
    replies = [worker.recv() for worker in workers]
    if errors := [reply for reply in replies if isinstance(reply, str)]:
        return {"error": errors[0]}
    calls, cpu, latencies = zip(*replies, strict=True)
    return {"calls": sum(calls), "cpu_s": sum(cpu), "latencies_ns": [int(latency * 1e9) for some in latencies for latency in some]}


def _preload(client: str, address: str) -> None:
    """Import the client library once, rather than in every worker."""
    if client == "stretto":
        stretto.connect(address).close()
    elif not client.endswith("http"):
        import_module("pyetcd" if client == "etcd" else "redis")


def main(client: str, address: str, kind: str, count: str) -> None:
    """Start the workers, and run the windows that standard input asks for."""
    _preload(client, address)
    context = multiprocessing.get_context("fork")
    workers: list[Connection] = []
    for number in range(int(count) if kind == "processes" else 1):
        ours, theirs = context.Pipe()
        workers.append(ours)
        context.Process(target=_work, args=(number, theirs, workers, (client, address, kind, int(count))), daemon=True).start()
        theirs.close()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # an orderly exit stops the workers
    print("ready", flush=True)
    for line in sys.stdin:
        print(json.dumps(_measure(workers, *map(float, line.split()))), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
