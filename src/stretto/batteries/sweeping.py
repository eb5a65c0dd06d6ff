"""Removing expired items, a few with each addition.

An index by time would find expired items at once. But most leases are given back before they end, and each operation would pay for the
index. Correctness does not need it, since each item carries its own end. Only the memory has to be freed.

Every `EVERY` additions, a sweep looks at twice as many items in the order of their keys, and the next one goes on from there. All items
have been looked at before there are half as many again. So there are at most three times as many items as have not ended.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from stretto.services.containers import Cell, SortedMap

K = TypeVar("K")
V = TypeVar("V")

EVERY = 16
"""The number of additions between two calls of `sweep`."""


def sweep(items: SortedMap[K, V], cursor: Cell[K | None], has_ended: Callable[[V], bool]) -> None:
    """Scan the next few `items` from `cursor`, and remove the expired ones."""
    found = items.range(cursor.value, limit=2 * EVERY + 1)
    cursor.value = found.pop()[0] if len(found) > 2 * EVERY else None
    for key, value in found:
        if has_ended(value):
            del items[key]
