"""Copies the state of a running replica into a backup."""

import asyncio
import time
from functools import partial
from typing import Any
lazy from collections.abc import Iterable, Sequence
lazy from concurrent.futures import Future

lazy from msgspec.structs import replace

from stretto.core.errors import ClusterUnavailable, StrettoError
from stretto.core.hosts import address_text
lazy from stretto.core.config import ClusterConfig
lazy from stretto.core.node import Message
lazy from stretto.replication.clients.backup import Copying
lazy from stretto.runtime.admin.member_status import MemberStatus
lazy from stretto.runtime.admin.metrics import status_or_silent
lazy from stretto.runtime.host.node_host import NodeHost
lazy from stretto.runtime.net.sockets import open_client_sockets
lazy from stretto.runtime.system.threads import aside
lazy from stretto.storage.backup import BackupStream, Header

_TIMEOUT_SECONDS = 30.0
"""The longest time without progress, in seconds."""

_POLLS = 30
"""The number of checks for progress within that time."""

_STATUS_TIMEOUT_SECONDS = _TIMEOUT_SECONDS / 3
"""The timeout of a status request. A starved source may leave one unanswered, and it takes two more replies to see progress."""


class _Preparation:
    """Watches the sources while no data comes. A Redis store sorts its keys before its first chunk, however long that takes.

    A stuck replica still reports its status, from another thread. So only a rising count of steps is progress.
    """

    def __init__(self, config: ClusterConfig, sources: Iterable[int]) -> None:
        self._config = config
        self._steps = dict.fromkeys(sources, 0)
        self._requests: dict[int, Future[MemberStatus]] = {}

    def poll(self) -> int:
        """Return the highest count that has risen since the last call; 0 if none has. Does not wait for replies."""
        highest = 0
        for source, previous in self._steps.items():
            if source in self._requests and self._requests[source].done():
                steps = self._steps[source] = self._requests.pop(source).result().preparation_steps
                if 0 < previous < steps:  # a few steps also precede each chunk that is lost on its way to us
                    highest = max(highest, steps)
            if source not in self._requests:
                self._requests[source] = aside(partial(status_or_silent, self._config, source, _STATUS_TIMEOUT_SECONDS))
        return highest


def header_for(config: ClusterConfig, cluster_id: bytes, position: int) -> Header:
    return Header(config.name, config.service, config.protocol, cluster_id.hex(), position, int(time.time()))


async def copy_state(
    config: ClusterConfig,
    message_types: Sequence[type[Message]],
    source: int,
    target: int,
    writer: BackupStream,
    progress: Any,
    rescues: bool = False,
) -> None:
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
        sources = [source] if rescues else range(config.n)
        preparation, idle_polls = _Preparation(config, sources), 0
        while not ended.done():
            if idle_polls == _POLLS:
                asked = ", ".join(address_text(*config.places[index]) for index in sources)
                raise ClusterUnavailable(f"no data has come from {asked} for {_TIMEOUT_SECONDS:g} seconds; nothing was written")
            size = writer.size
            await asyncio.wait({ended}, timeout=_TIMEOUT_SECONDS / _POLLS)
            if writer.size != size:
                idle_polls = 0
            elif steps := preparation.poll():
                idle_polls = 0
                progress(f"the source is sorting its keys, step {steps:,}", None)
            else:
                idle_polls += 1
        ended.result()
    finally:
        host.close()


def _report(event: str, details: dict[str, Any]) -> None:
    """Ignore events: failures are raised."""
