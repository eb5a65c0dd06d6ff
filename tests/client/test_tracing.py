"""Calls as spans, with OpenTelemetry's own SDK. It is global, so each program runs in a process of its own."""

import json

import pytest

from support.hosting import local_config, patient
from support.http_gateways import running_gateway

pytestmark = [pytest.mark.thorough, pytest.mark.processes]

PROGRAM = """
import asyncio, contextlib, json, sys
import stretto
from stretto.apps.kv import KeyValueStore as Store

target = sys.argv[1] if sys.argv[1:] else Store
cluster = stretto.connect(target, request_timeout_ms=60_000)
cluster.call(Store.put, b"secret", b"secret")
assert "opentelemetry" not in sys.modules

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

cluster.call(Store.get, b"secret")  # before there is a provider
provider, exporter = TracerProvider(), InMemorySpanExporter()
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)

async def call_in_a_task():
    async with stretto.connect_async(target, request_timeout_ms=60_000) as cluster:
        await cluster.call(Store.put, b"secret", b"secret")
        with contextlib.suppress(stretto.ApplicationError):
            await cluster.within(60_000).call(Store.increment, b"secret")

with trace.get_tracer("test").start_as_current_span("handler") as parent:
    cluster.service(Store).put(b"secret", b"secret")
    with contextlib.suppress(stretto.ApplicationError):
        cluster.within(60_000).call(Store.increment, b"secret")
    pipeline = cluster.pipeline()
    pipeline.call(Store.put, b"secret", b"secret")
    pipeline.call(Store.increment, b"secret")
    pipeline.run()
    asyncio.run(call_in_a_task())
    cluster.start(Store.put, b"secret", b"secret").result()
    cluster.start(Store.increment, b"secret").exception()
    while len(exporter.get_finished_spans()) < 8:  # a future's callbacks follow its result
        pass
    cluster.close()
    for call in (cluster.call, cluster.start):
        with contextlib.suppress(stretto.ClusterClosed):
            call(Store.get, b"secret")
    spans = exporter.get_finished_spans()
assert {span.parent.span_id for span in spans} == {parent.get_span_context().span_id}
print(json.dumps([json.loads(span.to_json()) for span in spans]))
"""


def check_spans(program):
    output, errors = program.communicate(timeout=120)
    assert errors == ""
    assert "secret" not in output
    spans = json.loads(output)
    put = {"rpc.system.name": "stretto", "rpc.method": "KeyValueStore/put", "rpc.status_code": "OK"}
    assert [span["attributes"] for span in spans if span["name"] == put["rpc.method"]] == [put] * 4
    outcomes = sorted((span["name"], span["status"]["status_code"], span["attributes"].get("error.type")) for span in spans)
    assert outcomes == [
        *[("KeyValueStore/get", "ERROR", "stretto.core.errors.ClusterClosed")] * 2,
        *[("KeyValueStore/increment", "ERROR", "stretto.apps.kv.NotANumber")] * 4,
        *[("KeyValueStore/put", "UNSET", None)] * 4,
    ]
    assert {span["kind"] for span in spans} == {"SpanKind.CLIENT"}


def test_each_kind_of_call_is_a_span_without_values(start_python):
    check_spans(start_python("-c", PROGRAM))


def test_each_kind_of_call_is_a_span_over_http(start_python, processes, tmp_path):
    config = patient(local_config(1, protocol="adaptive", service="stretto.apps.kv:KeyValueStore"))
    processes(config)
    with running_gateway(config, tmp_path) as gateway:
        check_spans(start_python("-c", PROGRAM, gateway.url))


BACKGROUND_PROGRAM = """
import asyncio, json, time
import stretto
from stretto.batteries import Locks, Queues, hold, hold_async, watch, watch_async, work, work_async
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

provider, exporter = TracerProvider(), InMemorySpanExporter()
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)

class Both(Locks, Queues):
    def __init__(self):
        Locks.__init__(self)
        Queues.__init__(self)

async def main():
    async with stretto.connect_async(Both) as cluster, work_async(cluster, "q", print), hold_async(cluster, "a", ttl=0.6):
        async for _ in watch_async(cluster, Locks.lock_holders, "a"):
            await asyncio.sleep(0.4)
            await cluster.call(Queues.count_jobs, "q")
            break

asyncio.run(main())
with stretto.connect(Both) as cluster, work(cluster, "q", lambda job: None):
    cluster.call(Queues.put_job, "q", b"")
    with hold(cluster, "a", ttl=0.6):
        for _ in watch(cluster, Locks.lock_holders, "a"):
            time.sleep(0.4)
            cluster.call(Queues.count_jobs, "q")
            break
    with trace.get_tracer("test").start_as_current_span("request"), hold(cluster, "b"):
        pass
print(json.dumps([(span.name, span.parent is None) for span in exporter.get_finished_spans()]))
"""


def test_polls_renewals_and_watches_begin_no_traces(start_python):
    output, errors = start_python("-c", BACKGROUND_PROGRAM).communicate(timeout=120)
    assert output, errors
    spans = [span for span in json.loads(output) if span[0] not in ("Both/put_job", "Both/finish_job")]
    assert [name for name, is_root in spans if is_root] == ["Both/count_jobs", "Both/release_lock"] * 2 + ["request"]
    assert [name for name, is_root in spans if not is_root] == ["Both/acquire_lock", "Both/release_lock"]
