"""The host of a client node: it runs the node on real sockets."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from stretto.core.config import ClusterConfig, timeout_in_ns
from stretto.core.membership import Membership
from stretto.core.node import Done
from stretto.core.protocol import ProtocolDefinition
from stretto.runtime.batching import Send, send_many
from stretto.runtime.host import NodeHost
from stretto.runtime.sockets import open_client_sockets

logger = logging.getLogger("stretto.client")


class ClientHost:
    """A client node, with its sockets, on an event loop. The client library and load generators use it.

    All methods must be called in the loop's thread. `max_messages_per_datagram`: how many requests may share a datagram, by default as many
    as fit; `request_timeout_ms`: how long this client's calls may take, by default as the configuration says; `send`: passes datagrams to
    the kernel; `failed`: see `NodeHost`. `node` is the protocol's own client, which may also be called directly.

    Raises ConfigurationError if the sockets cannot be opened.
    """

    def __init__(
        self,
        definition: ProtocolDefinition,
        config: ClusterConfig,
        loop: asyncio.AbstractEventLoop,
        *,
        max_messages_per_datagram: int | None = None,
        request_timeout_ms: float | None = None,
        send: Send = send_many,
        failed: Callable[[BaseException], None] | None = None,
    ) -> None:
        self.loop = loop
        self.timeout_ns = config.timeouts.ns("request_timeout") if request_timeout_ms is None else timeout_in_ns(request_timeout_ms)
        """The timeout of calls that do not give their own, in nanoseconds."""
        self.resets = 0
        """How many of the program's subscriptions have ended with ClusterReset."""
        self.host = NodeHost(
            loop,
            config,
            definition.message_types,
            open_client_sockets(config),
            member=None,
            report=_report,
            max_messages_per_datagram=max_messages_per_datagram,
            send=send,
            failed=failed,
        )
        self.node = definition.client(self.host, config)
        self.host.start(self.node)

    def call(self, operation: bytes, done: Done, timeout_ns: int | None = None, order: int = 0, reads: bool = False) -> None:
        """Replicate an encoded operation. `done` is called exactly once, with its result or with the StrettoError that says what is
        certain.

        `timeout_ns`: how long this call may take, by default as long as this client's calls may. `order`, `reads`:
        see `stretto.core.node.Client.call`.

        The request leaves at the end of this turn of the loop at the latest. Calls made from within `done` share its burst's datagrams.
        """
        self.node.call(operation, done, self.timeout_ns if timeout_ns is None else timeout_ns, order, reads)

    @property
    def config(self) -> ClusterConfig:
        """The configuration, with the members that the cluster has now, as far as this client has heard. Any thread may ask."""
        return self.host.config

    @property
    def life(self) -> int:
        """The life of the cluster that the client knows, as the names of sessions show it; 0 for none. Any thread may ask."""
        return int(getattr(self.node, "life", 0))

    def tell(self, membership: Membership) -> None:
        """Pass on a change of members that another part of this process has learned. Any thread may call this."""
        with suppress(RuntimeError):  # the loop has ended
            self.loop.call_soon_threadsafe(self.host.succeed, membership)

    def metrics(self) -> dict[str, Any]:
        """The client's counters and the runtime's."""
        return self.host.metrics()

    def close(self) -> None:
        """Close the sockets. Outstanding calls do not end."""
        self.host.close()


def _report(event: str, details: dict[str, Any]) -> None:
    logger.info(event, extra={"details": details})
