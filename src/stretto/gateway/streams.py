"""Subscriptions as streaming responses."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import NamedTuple

import msgspec
from aiohttp import web

from stretto.client.http.wire import HEARTBEAT_S, ErrorBody, Failure
from stretto.client.subscription import AsyncSubscription, Event, check_subscription
from stretto.core.errors import ClusterReset, ClusterUnavailable, EventsMissed, StrettoError
from stretto.gateway.backend import Backend
from stretto.gateway.responses import InvalidRequest, json_response


class Format(NamedTuple):
    """How a stream is written. `encode` gets None for a heartbeat."""

    content_type: str
    encode: Callable[[Event | Failure | None], bytes]


class EventStreams:
    """The open streams of a gateway. A slow reader pauses only its own subscription."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._open: set[AsyncSubscription] = set()
        self._is_closed = False

    def subscribe(self, topics: Sequence[str], after: Event | int | None) -> AsyncSubscription:
        """Raises InvalidRequest."""
        try:
            check_subscription(topics, after)
        except ValueError as error:
            raise InvalidRequest(str(error), argument="topic" if isinstance(error, UnicodeError) else "after") from None
        return self._backend.subscribe(topics, after, None)

    async def serve(self, request: web.BaseRequest, subscription: AsyncSubscription, format: Format) -> web.StreamResponse:
        """Send the headers once the subscription has begun, then its events, and last its error."""
        headers = {"Content-Type": format.content_type, "Cache-Control": "no-store", "X-Accel-Buffering": "no"}
        response = web.StreamResponse(headers=headers)
        self._open.add(subscription)
        if self._is_closed:
            subscription.fail(_stopping_error())
        try:
            async with subscription:
                event = await anext(subscription) if subscription.has_ended else None
                await response.prepare(request)
                while True:
                    await response.write(format.encode(event))
                    event = await _next_or_heartbeat(subscription)
        except ConnectionError:
            pass  # the reader has left
        except StrettoError as error:
            failure = Failure(type(error).__name__, str(error), "not_applied")
            if not response.prepared:
                status = HTTPStatus.GONE if isinstance(error, EventsMissed | ClusterReset) else HTTPStatus.SERVICE_UNAVAILABLE
                return json_response(msgspec.json.encode(ErrorBody(failure)), status)
            with suppress(ConnectionError):
                await response.write(format.encode(failure))
        finally:
            self._open.discard(subscription)
        return response

    def close(self) -> None:
        """End each stream after its queued events, and refuse new ones."""
        self._is_closed = True
        for subscription in self._open:
            subscription.fail(_stopping_error())


def _stopping_error() -> ClusterUnavailable:
    return ClusterUnavailable("the gateway is stopping; subscribe again after the last event")


async def _next_or_heartbeat(subscription: AsyncSubscription) -> Event | None:
    try:
        async with asyncio.timeout(HEARTBEAT_S):
            return await anext(subscription)
    except TimeoutError:
        return None
