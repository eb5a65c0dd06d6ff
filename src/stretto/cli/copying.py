"""Copies the state of a running replica into a backup."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any

from stretto.core.errors import ClusterUnavailable, StrettoError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from stretto.core.config import ClusterConfig
    from stretto.core.node import Message
    from stretto.storage.backup import BackupWriter, Header

_TIMEOUT_SECONDS = 30.0
"""The longest time without progress, in seconds."""


def header_for(config: ClusterConfig, cluster_id: bytes, position: int) -> Header:
    from stretto.storage.backup import Header

    return Header(config.name, config.service, config.protocol, cluster_id.hex(), position, int(time.time()))


async def copy_state(
    config: ClusterConfig,
    message_types: Sequence[type[Message]],
    source: int,
    target: int,
    writer: BackupWriter,
    progress: Any,
    rescues: bool = False,
) -> None:
    from msgspec.structs import replace

    from stretto.replication.clients.backup import Copying
    from stretto.runtime.host.node_host import NodeHost
    from stretto.runtime.net.sockets import open_client_sockets

    loop = asyncio.get_running_loop()
    ended: asyncio.Future[None] = loop.create_future()

    def fail(_: object, context: dict[str, Any]) -> None:
        if not ended.done():
            ended.set_exception(context.get("exception") or StrettoError(context["message"]))

    loop.set_exception_handler(fail)  # the file cannot be written any more
    succeeded = (lambda membership: None) if rescues else None  # a rescue stays with its source, even if that was removed
    host = NodeHost(loop, config, message_types, open_client_sockets(config), member=None, report=_report, succeeded=succeeded)

    def add(record: Any) -> None:
        if not rescues and record.position != writer.header.position:  # the first chunk of a checkpoint after the target
            writer.header = replace(writer.header, position=record.position)
            writer.begin()
        writer.add(record)
        progress(f"copying, {writer.size / 1e6:,.0f} MB", None)

    try:
        cluster_id = bytes.fromhex(writer.header.life)
        host.start(Copying(host, config, source, target, writer.begin, add, lambda: ended.set_result(None), rescues, cluster_id=cluster_id))
        size = -1
        while not ended.done():
            if writer.size == size:
                asked = ", ".join(f"{name}:{port}" for name, port in ([config.places[source]] if rescues else config.places))
                raise ClusterUnavailable(f"no data has come from {asked} for {_TIMEOUT_SECONDS:g} seconds; nothing was written")
            size = writer.size
            await asyncio.wait({ended}, timeout=_TIMEOUT_SECONDS)
        ended.result()
    finally:
        host.close()


def _report(event: str, details: dict[str, Any]) -> None:
    """Ignore events: failures are raised."""
