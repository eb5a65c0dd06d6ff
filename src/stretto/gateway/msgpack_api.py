"""The routes behind `stretto.connect("https://...")`. They carry encoded operations; see `stretto.client.http.wire`."""

from __future__ import annotations

from collections.abc import Iterable
from time import monotonic_ns
from typing import TypeVar

import msgspec
from aiohttp import web

from stretto.client.http import wire
from stretto.client.subscription import Interest
from stretto.core.errors import RequestTooLarge
from stretto.core.state_machine import name_in
from stretto.gateway.access import check_may_write
from stretto.gateway.backend import Backend
from stretto.gateway.bodies import read_body
from stretto.gateway.responses import InvalidRequest
from stretto.gateway.streams import EventStreams, Format
from stretto.runtime.net.users import READER, User
from stretto.services.signatures import Method

T = TypeVar("T")

_MAX_PIPELINE_BYTES = 16 << 20
_MAX_PIPELINE_CALLS = 100_000
_MAX_SUBSCRIBE_BYTES = 1 << 17
_FRAMES = Format(wire.CONTENT_TYPE, wire.encode_frame)


class MsgpackApi:
    """Each public method handles the request of its name."""

    def __init__(self, backend: Backend, streams: EventStreams, methods: Iterable[Method], max_request_bytes: int) -> None:
        self._backend = backend
        self._streams = streams
        self._queries = {method.call_type.__struct_config__.tag for method in methods if method.is_query}
        self._max_bytes = _MAX_PIPELINE_BYTES + max_request_bytes

    async def execute(self, request: web.BaseRequest, user: User) -> web.Response:
        body = await _decode(request, wire.Execute, self._max_bytes)
        if len(body.operations) > _MAX_PIPELINE_CALLS:
            raise RequestTooLarge(f"a pipeline of {len(body.operations)} calls exceeds the gateway's limit of {_MAX_PIPELINE_CALLS}")
        if user.role == READER and any(operation and name_in(operation) not in self._queries for operation in body.operations):
            check_may_write(user)
        outcomes = await self._backend.execute_all(body.operations, body.timeout_ns, body.reads, body.life)
        encodable = [outcome if isinstance(outcome, bytes) else wire.Failure.of(outcome) for outcome in outcomes]
        return _response(wire.Executed(encodable, self._backend.life))

    async def read_stale(self, request: web.BaseRequest, user: User) -> web.Response:
        body = await _decode(request, wire.ReadStale, self._max_bytes)
        return _response(await self._backend.read_stale(body.operation, body.max_age_s))

    async def subscribe(self, request: web.BaseRequest, user: User) -> web.StreamResponse:
        body = await _decode(request, wire.Subscribe, _MAX_SUBSCRIBE_BYTES)
        return await self._streams.serve(request, self._streams.subscribe(body.topics, body.after), _FRAMES)

    async def wait(self, request: web.BaseRequest, user: User) -> web.StreamResponse:
        body = await _decode(request, wire.Wait, _MAX_SUBSCRIBE_BYTES)
        if body.queue is not None:  # the first in a queue delays the others
            check_may_write(user)
        wakeups = self._backend.wakeups(Interest(body.topic, body.queue, monotonic_ns() - body.waited_ns))
        return await self._streams.serve(request, wakeups, _FRAMES)


async def _decode(request: web.BaseRequest, kind: type[T], max_bytes: int) -> T:
    try:
        return msgspec.msgpack.decode(await read_body(request, wire.CONTENT_TYPE, max_bytes), type=kind)
    except (ValueError, TypeError, RecursionError) as error:
        raise InvalidRequest(f"invalid body: {error}") from None


def _response(reply: object) -> web.Response:
    return web.Response(body=msgspec.msgpack.encode(reply), content_type=wire.CONTENT_TYPE)
