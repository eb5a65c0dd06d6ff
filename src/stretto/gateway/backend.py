"""The gateway's connection to the replicas, which all its callers share."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from time import monotonic_ns

from stretto.client.async_native import AsyncNativeConnection
from stretto.client.calls import other_cluster
from stretto.core.errors import ClusterReset, OutcomeUnknown, StrettoError
from stretto.runtime.host.client_host import ClientState


class Backend(AsyncNativeConnection):
    """Adds what blocking callers need: calls in order, and calls for one life. `failed` is set if the client node stops by a bug."""

    def __init__(self, state: ClientState) -> None:
        self.failed = asyncio.Event()
        super().__init__(state)

    def _on_bug(self, error: BaseException) -> None:
        super()._on_bug(error)
        self.failed.set()

    async def execute_all(self, operations: Sequence[bytes], timeout_ns: int, reads: bool, life: int) -> list[bytes | StrettoError]:
        """Replicate operations in order, if the cluster has this `life`; 0 allows any."""
        try:
            if not life or life != self.life:
                timeout_ns = await self._refresh_life(timeout_ns)
            if life not in (0, self.life):
                raise other_cluster()
            if len(operations) == 1:
                return [await self.execute(operations[0], timeout_ns, reads)]
            self._check_open()
        except StrettoError as error:
            return [error] * len(operations)
        futures: list[asyncio.Future[bytes | StrettoError]] = [self._loop.create_future() for _ in operations]
        for operation, future in zip(operations, futures, strict=True):
            self._client.call(operation, partial(_resolve, future), timeout_ns, id(futures))
        return await asyncio.gather(*futures)

    async def _refresh_life(self, timeout_ns: int) -> int:
        """Learn the cluster's life by an empty operation, as this gateway may be the one that is behind. Returns the remaining time."""
        deadline_ns = monotonic_ns() + timeout_ns
        try:
            try:
                await self.execute(b"", timeout_ns, False)
            except ClusterReset:
                await self.execute(b"", max(deadline_ns - monotonic_ns(), 1), False)
        except OutcomeUnknown as error:
            reason = str(error).partition("the operation")[0].rstrip(";:, ")  # the rest is about the empty operation
            raise type(error)(f"{reason}; the operation was not sent", may_have_happened=False) from None
        return max(deadline_ns - monotonic_ns(), 1)


def _resolve(future: asyncio.Future[bytes | StrettoError], outcome: bytes | StrettoError) -> None:
    if not future.cancelled():
        future.set_result(outcome)
