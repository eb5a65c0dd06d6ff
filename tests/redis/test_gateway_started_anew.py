"""A gateway whose cluster has lost everything and was started anew, empty."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

from stretto.core.config import ClusterConfig
from stretto.core.errors import ClusterReset
from stretto.redis.connection import Client
from stretto.redis.gateway import Gateway
from stretto.redis.users import with_password


class Transport:
    """Knows whether it is open."""

    is_open = True

    def set_write_buffer_limits(self, high: int) -> None: ...

    def get_extra_info(self, name: str) -> Any:
        return SimpleNamespace(setsockopt=lambda *option: None) if name == "socket" else None

    def write(self, data: bytes) -> None: ...

    def abort(self) -> None:
        self.is_open = False


def test_all_connections_end_with_the_state_of_the_cluster() -> None:
    """Who watches a key, or has subscribed, makes no call by which it would learn of that."""

    async def scenario() -> list[bool]:
        calls: list[Callable[[Any], None]] = []
        host = SimpleNamespace(call=lambda operation, done, reads: calls.append(done))
        gateway = Gateway(cast(Any, host), cast(Any, None), ClusterConfig(()), with_password(None))
        clients = [(Client(gateway), Transport()) for _ in range(2)]
        for client, transport in clients:
            client.connection_made(cast(Any, transport))
        clients[0][0].data_received(b"GET key\r\n")
        while not calls:
            await asyncio.sleep(0)
        calls[0](ClusterReset("the cluster was started anew"))
        return [transport.is_open for _, transport in clients]

    assert asyncio.run(scenario()) == [False, False]
