"""A call of a client: an operation, and the callback for its result."""

from __future__ import annotations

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
