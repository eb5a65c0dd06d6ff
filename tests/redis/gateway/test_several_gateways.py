"""Clients of several gateways of one cluster see one Redis, also while the leader is killed."""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from random import Random
from threading import Event
from typing import Any

import pytest
from gateways import Server, config_of, gateway, serving

import redis
from stretto.apps.kv import KeyValueStore
from stretto.core.state_machine import encode
from stretto.lab.models.kv_model import KeyValueModel
from stretto.lab.verify.history import Operation
from stretto.lab.verify.linearizability import OK, check
from stretto.redis.gateway.blocked import RETRY_SECONDS
from stretto.services.codec import ServiceCodec
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("redis several gateways")]


COMMANDS: dict[str, Callable[..., Any]] = {
    "get": redis.Redis.get,
    "put": lambda client, key, value: None if client.set(key, value) else "refused",
    "append": redis.Redis.append,
    "delete": lambda client, key: client.delete(key) == 1,
}
"""The operations of the key-value store, whose model checks what clients saw."""


@pytest.fixture
def two(tmp_path: Path) -> Iterator[tuple[Server, Server]]:
    with serving(config_of(3, multicast=True, protocol="adaptive"), tmp_path) as one, gateway(one.cluster) as other:
        yield one, other


@pytest.mark.thorough
def test_elements_and_messages_come_through_another_gateway(two: tuple[Server, Server]) -> None:
    one, other = two[0].client(), two[1].client()
    listener = two[0].client().pubsub(ignore_subscribe_messages=True)
    listener.subscribe("news")
    listener.get_message(timeout=60)
    with ThreadPoolExecutor(2) as threads:
        waiting = threads.submit(two[0].client().blpop, ["q"], 30)
        while not one.info("clients")["blocked_clients"]:
            time.sleep(0.005)
        began = time.monotonic()
        other.rpush("q", "a", "b")
        assert list(waiting.result(30) or ()) == [b"q", b"a"]
        assert time.monotonic() - began < RETRY_SECONDS
        assert other.lrange("q", 0, -1) == [b"b"]
    for number in range(100):
        other.publish("news", number)
        if number == 50:
            two[0].kill_leader()
    received = [listener.get_message(timeout=60) for _ in range(100)]
    assert [int(message["data"]) for message in received if message] == list(range(100))
    listener.close()


@pytest.mark.thorough
def test_every_entry_comes_to_one_consumer_and_to_all_readers(two: tuple[Server, Server]) -> None:
    """Though the leader is killed. They wait at both gateways, and entries are added through both."""
    count = 60
    two[0].client().xgroup_create("s", "g", mkstream=True)
    two[0].client().xadd("s", {"n": "before"})

    def consume(client: Any, name: str) -> list[bytes]:
        found: list[bytes] = []
        while True:
            for _, entries in client.xreadgroup("g", name, {"s": ">"}, count=1, block=0):
                found += [fields[b"n"] for _, fields in entries]
                client.xack("s", "g", *[entry_id for entry_id, _ in entries])
            if found[-1:] == [b"end"]:
                return found[:-1]

    def read(client: Any) -> list[bytes]:
        found: list[bytes] = []
        last: Any = "$"
        while len(found) < count:
            for _, entries in client.xread({"s": last}, block=0):
                found += [fields[b"n"] for _, fields in entries]
                last = entries[-1][0]
        return found

    with ThreadPoolExecutor() as threads:
        readers = [threads.submit(read, each.client()) for each in two]
        while sum(each.client().info("clients")["blocked_clients"] for each in two) < 2:
            time.sleep(0.005)
        consumers = [threads.submit(consume, two[number % 2].client(), f"c{number}") for number in range(4)]
        for number in range(count):
            two[number % 2].client().xadd("s", {"n": number})
            if number == count // 2:
                two[0].kill_leader()
        expected = [b"%d" % number for number in range(count)]
        assert [reader.result(60) for reader in readers] == [expected] * 2
        for _ in consumers:
            two[0].client().xadd("s", {"n": "end"})
        found = [entry for consumer in consumers for entry in consumer.result(60)]
    assert sorted(found) == sorted([b"before", *expected])
    assert two[1].client().xpending("s", "g")["pending"] == 0


@pytest.mark.thorough
def test_client_histories_are_linearizable(two: tuple[Server, Server]) -> None:
    codec, processes = ServiceCodec(KeyValueStore), count()
    history: list[Operation] = []
    ends = Event()

    def work(client: redis.Redis, random: Random) -> None:
        process = next(processes)
        while not ends.is_set():
            key, value = random.choice((b"a", b"b", b"c")), b"%d" % random.randrange(1_000)
            name = random.choice(["get", "get", "put", "append", "delete"])
            arguments = (key, value) if name in ("put", "append") else (key,)
            operation = Operation(process, codec.encode(name, arguments), time.monotonic_ns())
            history.append(operation)
            try:
                result = COMMANDS[name](client, *arguments)
            except redis.ConnectionError as error:  # it is not known whether it has happened
                operation.error = str(error)
                process = next(processes)
            else:
                operation.result, operation.returned_ns = encode(result), time.monotonic_ns()

    def answered_since(called_ns: int) -> int:
        return sum(operation.result is not None and operation.called_ns > called_ns for operation in history.copy())

    with ThreadPoolExecutor(6) as threads:
        running = [threads.submit(work, two[number % 2].client(retry=None), Random(number)) for number in range(6)]
        try:
            wait_for(lambda: answered_since(0) > 300, "calls are answered")
            two[0].kill_leader()
            killed_ns = time.monotonic_ns()
            wait_for(lambda: answered_since(killed_ns) > 300, "service goes on")
        finally:
            ends.set()
        for each in running:
            each.result()
    verdict = check(history, KeyValueModel())
    assert verdict.verdict == OK, verdict
