"""A call of a client: an operation, and the callback for its result."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from stretto.core.node import Done


class Call(msgspec.Struct, eq=False):
    """A call that has not ended. `done` is called once; then it is replaced, as the call may still be part of a request.

    `order`: see `stretto.core.node.Client.call`. `begun_ns`: when the call was made.
    """

    operation: bytes
    done: Done
    deadline_ns: int
    order: int = 0
    begun_ns: int = 0
    is_cancelled: Callable[[], bool] | None = None
    """Asked just before the call is sent. If it returns True, the call is dropped, and `done` is not called."""

    @property
    def timeout_ns(self) -> int:
        """How long the call may take in all."""
        return self.deadline_ns - self.begun_ns


def without_cancelled(calls: Iterable[Call]) -> list[Call]:
    """The calls that are still wanted. They must be sent now, since their callers may no longer be able to cancel them."""
    return [call for call in calls if call.is_cancelled is None or not call.is_cancelled()]
