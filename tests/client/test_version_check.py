"""A new client gets NotActive from the methods that it would misread while its version waits."""

import asyncio
from concurrent.futures import Future
from dataclasses import make_dataclass
from enum import IntFlag
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

import stretto
from stretto import Map, NotActive, Service, operation, query
from stretto.client.embedded.cluster import EmbeddedReplica
from stretto.client.embedded.connections import AsyncEmbeddedConnection, EmbeddedConnection
from stretto.client.http import wire
from stretto.core.config import Limits
from stretto.core.state_machine import name_in
from stretto.gateway import json_api, msgpack_api
from stretto.runtime.net.users import READER
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import EmbeddedCluster

pytestmark = pytest.mark.filterwarnings("ignore:.*only at `stretto upgrade`")


def edition(version=1, previous=None, *, fields=(("email", str, ""),), blocked=2):
    order = make_dataclass("Order", fields)
    marks = IntFlag("Mark", {"BLOCKED": blocked})

    class Shop(Service):
        def __init__(self) -> None:
            self.addresses = Map[int, str]()

        @operation
        def place(self, number: int, address: str) -> order:
            self.addresses[number] = address
            return order(address)

        @query
        def find(self, number: int) -> order:
            return order(self.addresses[number])

        @query
        def has(self, number: int) -> bool:
            return number in self.addresses

        @operation
        def mark(self, mark: marks) -> None: ...

    return type("Shop", (Shop,), {"version": version, "previous": previous}) if previous else Shop


RENAMED = (("contact", str, ""),)
ADDED = (("email", str, ""), ("note", str, ""))
Old = edition()
Shop = edition(2, Old, fields=RENAMED)


@pytest.mark.parametrize(
    ("service", "required"),
    [
        (Old, {}),
        (Shop, {"place": 2, "find": 2}),
        (edition(2, Old, fields=ADDED), {}),
        (edition(2, Old, blocked=8), {"mark": 2}),
        (edition(2, Old, fields=ADDED, blocked=8), {"place": 2, "find": 2, "mark": 2}),
        (edition(3, Shop, fields=RENAMED, blocked=8), {"place": 2, "find": 2, "mark": 3}),
    ],
)
def test_only_misread_methods_of_a_waiting_version_require_it(service, required):
    assert ServiceCodec(service).required_versions == required


class Waiting:
    """An embedded cluster with order 1, whose version 2 waits. `names`: those of the calls that it has got."""

    def __init__(self):
        self.names = []
        self.machine = machine = ServiceMachine(Shop)
        execute = machine.execute
        self.embedded = EmbeddedCluster(Shop, check_determinism=False)
        self.embedded.replica._machine = machine
        machine.execute(msgspec.msgpack.encode(("place", 1, "ada@example.org")), 1, 0)
        machine.execute = lambda operation, *rest: (self.names.append(name_in(operation)), execute(operation, *rest))[1]

    def activate(self):
        self.machine.change_version(2, 1, 0)


@pytest.fixture
def waiting():
    return Waiting()


def pipelined(cluster):
    pipeline = cluster.pipeline()
    pipeline.call(Shop.find, 1)
    pipeline.call(Shop.has, 1)
    found, has = pipeline.run()
    assert has is True
    if isinstance(found, Exception):
        raise found
    return found


WAYS = {
    "call": lambda cluster: cluster.call(Shop.find, 1),
    "start": lambda cluster: cluster.start(Shop.find, 1).result(),
    "within": lambda cluster: cluster.within(100).call(Shop.find, 1),
    "in_life": lambda cluster: cluster.in_life(cluster.life).call(Shop.find, 1),
    "pipeline": pipelined,
    "stale": lambda cluster: cluster.stale().call(Shop.find, 1).value,
}


@pytest.mark.parametrize("way", WAYS)
def test_renamed_field_is_refused_until_the_activation_and_then_probed_no_more(waiting, way):
    with stretto.connect(waiting.embedded) as cluster:
        for _ in range(2):
            with pytest.raises(NotActive, match=r"Shop.find needs version 2.*stretto upgrade"):
                WAYS[way](cluster)
        waiting.activate()
        assert WAYS[way](cluster).contact == "ada@example.org"
        waiting.names.clear()
        assert WAYS[way](cluster).contact == "ada@example.org"
        assert "@2" not in waiting.names


@pytest.mark.parametrize("view", [lambda cluster: cluster, lambda cluster: cluster.within(100), lambda cluster: cluster.stale()])
def test_asyncio_client_is_refused_until_the_activation(waiting, view):
    async def read():
        async with stretto.connect_async(waiting.embedded) as cluster:
            with pytest.raises(NotActive):
                await view(cluster).call(Shop.find, 1)
            waiting.activate()
            return await view(cluster).call(Shop.find, 1)

    assert "contact='ada@example.org'" in repr(asyncio.run(read()))


def test_refused_operation_has_not_happened_and_unchanged_methods_need_no_probe(waiting):
    with stretto.connect(waiting.embedded) as cluster:
        with pytest.raises(NotActive):
            cluster.call(Shop.place, 2, "bob@example.org")
        assert not cluster.call(Shop.has, 2)
    assert waiting.names == ["@2", "has"]


def test_restored_cluster_is_probed_again(waiting):
    before = waiting.machine.snapshot()
    waiting.activate()
    with stretto.connect(waiting.embedded) as cluster:
        cluster.call(Shop.find, 1)
        waiting.machine.restore(before)
        cluster._connection.cluster_tag += 1
        with pytest.raises(NotActive):
            cluster.call(Shop.find, 1)


def test_reply_of_a_lagging_observer_is_replaced(waiting, monkeypatch):
    read, lagging = EmbeddedReplica.read, []
    with stretto.connect(waiting.embedded) as cluster:
        old = cluster._connection.read_stale(msgspec.msgpack.encode(("find", 1)), 1)
        waiting.activate()
        cluster.call(Shop.place, 2, "bob@example.org")
        cluster.stale().call(Shop.find, 1)
        lagging.append(old)
        monkeypatch.setattr(EmbeddedReplica, "read", lambda *request: lagging.pop() if lagging else read(*request))
        assert cluster.stale().call(Shop.find, 1).value.contact == "ada@example.org"


def test_call_that_is_cancelled_during_its_probe_never_happens(waiting, monkeypatch):
    waiting.activate()
    probe = Future()
    with stretto.connect(waiting.embedded) as cluster:
        with monkeypatch.context() as patch:
            patch.setattr(EmbeddedConnection, "start", lambda *_: probe)
            assert cluster.start(Shop.place, 2, "bob@example.org").cancel()
        probe.set_result(None)
    assert waiting.names == []


def test_json_route_of_a_gateway_is_refused_until_the_activation(waiting, monkeypatch):
    monkeypatch.setattr(json_api, "read_body", AsyncMock(return_value=b'{"number": 1}'))

    async def read():
        api = json_api.JsonApi(AsyncEmbeddedConnection(waiting.embedded.replica), None, None, Shop, 1_000, False)
        return await api.call(Shop.__stretto_methods__["find"], Mock(query_string=""), None)

    with pytest.raises(NotActive):
        asyncio.run(read())
    waiting.activate()
    assert asyncio.run(read()).body.strip() == b'{"result":{"contact":"ada@example.org"}}'


@pytest.mark.parametrize(("name", "may_write"), [("@2", False), ("place@2", True), ("@two", True)])
def test_reader_of_a_gateway_may_probe(monkeypatch, name, may_write):
    body = Mock(wire.Execute, operations=[msgspec.msgpack.encode((name,))])
    monkeypatch.setattr(msgpack_api, "_decode", AsyncMock(return_value=body))
    monkeypatch.setattr(msgpack_api, "check_may_write", check := Mock())
    backend = AsyncMock(cluster_tag=1, **{"execute.return_value": b""})
    asyncio.run(msgpack_api.MsgpackApi(backend, None, Shop.__stretto_methods__.values(), Limits()).execute(None, Mock(role=READER)))
    assert check.called == may_write
