"""What clients were not allowed to do, for ACL LOG."""

from __future__ import annotations

from collections import deque
from time import time_ns
from typing import Any

from stretto.redis.resp.replies import Reply

_MOST = 128
"""The most refusals that are kept."""


class Refusals:
    """The latest refusals. Equal ones within a minute are one."""

    def __init__(self) -> None:
        self._kept: deque[dict[bytes, Any]] = deque(maxlen=_MOST)
        self._count = 0

    def add(self, reason: bytes, about: bytes, user: bytes, client: bytes) -> None:
        """A client was refused a command, or its password was wrong. `client`: its line in CLIENT LIST."""
        now_ms = time_ns() // 1_000_000
        for entry in self._kept:
            same = (entry[b"reason"], entry[b"object"], entry[b"username"]) == (reason, about, user)
            if same and now_ms - entry[b"timestamp-last-updated"] < 60_000:
                entry[b"count"] += 1
                entry[b"timestamp-last-updated"] = now_ms
                return
        self._kept.appendleft(
            {
                b"count": 1,
                b"reason": reason,
                b"context": b"toplevel",
                b"object": about,
                b"username": user,
                b"age-seconds": 0.0,
                b"client-info": client,
                b"entry-id": self._count,
                b"timestamp-created": now_ms,
                b"timestamp-last-updated": now_ms,
            }
        )
        self._count += 1

    def latest(self, count: int) -> Reply:
        """The latest ones, as ACL LOG shows them."""
        now_ms = time_ns() // 1_000_000
        return [entry | {b"age-seconds": (now_ms - entry[b"timestamp-created"]) / 1_000} for entry in list(self._kept)[: max(count, 0)]]

    def clear(self) -> None:
        """Forget them."""
        self._kept.clear()
