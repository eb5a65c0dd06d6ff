"""Queries that are watched through a gateway."""

import asyncio
import json
from urllib.parse import urlencode

import msgspec
import pytest
from gateway_services import Desk

import stretto
from stretto.batteries import Counters
from stretto.client.http import wire
from stretto.core.watch_topics import WATCH_PREFIX, watch_topic
from stretto.services.codec import ServiceCodec
from support.hosting import Processes, local_config, patient
from support.http_gateways import running_gateway

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("http watch")]


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    config = patient(local_config(1, protocol="adaptive", service="gateway_services:Office"))
    replicas = Processes(config, tmp_path_factory.mktemp("replicas"))
    yield config
    replicas.end()


@pytest.fixture(scope="module")
def gateway(config, tmp_path_factory):
    with running_gateway(config, tmp_path_factory.mktemp("gateway")) as gateway:
        yield gateway


def path_of(method, **arguments):
    return f"/watch/{method}?{urlencode({'arguments': json.dumps(arguments)})}"


def read_event(response):
    """The type and the data of the next event."""
    while True:
        fields = dict(line.decode().partition(":")[::2] for line in iter(lambda: response.readline().strip(), b""))
        if "" not in fields:
            return fields.get("event", "message").strip(), json.loads(fields["data"])


def test_each_change_is_an_event_with_the_body_of_a_call(gateway):
    path = path_of("read_counter", name="a\nb")
    with gateway.open("GET", path) as first, gateway.open("GET", path) as second:
        assert (first.status, first.getheader("Content-Type")) == (200, "text/event-stream")
        for count in range(3):
            assert read_event(first) == read_event(second) == ("message", {"result": count})
            gateway.call("add_to_counter", {"name": "a\nb"})


def test_a_wrong_request_gets_the_status_of_a_call(gateway):
    paths = {
        path_of("read_counter"): 400,
        path_of("read_counter", name=1): 400,
        "/watch/read_counter?arguments=%ff": 400,
        "/watch/read_counter?name=a": 400,
        path_of("add_to_counter", name="a"): 404,
        "/watch/echo": 200,
        f"/events?{urlencode({'topic': WATCH_PREFIX})}": 400,
    }
    assert {path: gateway.status(path) for path in paths} == paths


def test_a_stopping_gateway_ends_a_watch_with_an_event(config, tmp_path):
    with running_gateway(config, tmp_path) as gateway, gateway.open("GET", "/watch/echo") as response:
        assert read_event(response) == ("message", {"result": None})
        gateway.process.terminate()
        kind, body = read_event(response)
        assert (kind, body["error"]["type"]) == ("error", "ClusterUnavailable")


def test_python_clients_are_woken_through_the_gateway(gateway):
    async def main():
        async with stretto.connect_async(gateway.url) as cluster, asyncio.timeout(20):  # less than the time between two reads
            async for count in cluster.watch(Counters.read_counter, "python"):
                if count == 2:
                    break
                await cluster.call(Counters.add_to_counter, "python")
            return await asyncio.to_thread(next, blocking)

    with stretto.connect(gateway.url) as other:
        blocking = other.watch(Counters.read_counter, "python")
        assert (next(blocking), asyncio.run(main())) == (0, 2)


def test_a_topic_may_name_only_a_query(gateway):
    topic = watch_topic(ServiceCodec(Desk).encode("announce", ("a", 0, 0), {}), b"")
    request = msgspec.msgpack.encode(wire.Wait(topic, None, 0))
    with gateway.open("POST", wire.Wait.path, request, {"Content-Type": wire.CONTENT_TYPE}) as response:
        assert response.status == 403


def test_openapi_describes_the_watch_of_each_query(gateway):
    with gateway.open("GET", "/openapi.json") as response:
        paths = json.load(response)["paths"]
    call, watch = paths["/call/read_counter"]["post"], paths["/watch/read_counter"]["get"]
    assert watch["parameters"][0]["content"] == call["requestBody"]["content"]
    result = call["responses"]["200"]["content"]["application/json"]["schema"]
    assert watch["responses"]["200"]["content"]["text/event-stream"]["schema"]["contentSchema"] == result
    assert "/watch/add_to_counter" not in paths
