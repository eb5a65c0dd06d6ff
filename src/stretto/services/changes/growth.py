"""How much an operation has grown the state, computed from its journal.

The measure decides results during a memory alarm, and logs are replayed. So it depends only on encoded values, and must never change.
"""

from collections.abc import Sequence
from typing import Any

import msgspec

from stretto.core.state_machine import encode
from stretto.services.containers import Cell, List, Map, SortedSet, _insert_item, _remove_item, _set_item
from stretto.services.undo_log import Journal, Step

_VALUE_BYTES = 8
"""The size of any value without its contents. All numbers have this size, so counting and renewing a lease are not growth."""


def growth_of(journal: Journal) -> int:
    """The bytes that these changes have added, less those that they have removed. Custom kinds of containers count as 0."""
    by_container: dict[int, list[Step]] = {}
    for step in journal:
        by_container.setdefault(id(step[1]), []).append(step)
    growth = 0
    for steps in by_container.values():
        container = steps[0][1]
        if isinstance(container, Map | SortedSet):
            growth += _mapping_growth(container._items, steps)
        elif isinstance(container, List):
            growth += _list_growth(container._items, steps)
        elif isinstance(container, Cell):
            growth += size_of(container._value) - size_of(steps[0][-1])
    return growth


def size_of(value: Any) -> int:
    """The size of a value in bytes, equal before and after it has been through a checkpoint."""
    size = 0
    parts = [value if type(value) in (bytes, str, int) else msgspec.msgpack.decode(encode(value))]
    while parts:
        part = parts.pop()
        size += _VALUE_BYTES
        if isinstance(part, bytes | str):
            size += len(part)
        elif isinstance(part, list | dict):
            parts += part.values() if isinstance(part, dict) else part
    return size


def _mapping_growth(items: Any, steps: Sequence[Step]) -> int:
    originals = {step[2]: step[3:] for step in reversed(steps)}  # a key's first step has its original value, if it had one
    before = sum(size_of(key) + size_of(original[0]) for key, original in originals.items() if original)
    return sum(size_of(key) + size_of(items[key]) for key in originals if key in items) - before


def _list_growth(items: list[Any], steps: Sequence[Step]) -> int:
    written: set[int] = set()  # the present indices of the items that the operation has written
    removed = 0
    for (undo, _, *arguments), length in zip(steps, _lengths_before(steps, len(items)), strict=True):
        if undo is List.restore:
            removed += sum(size_of(item) for index, item in enumerate(arguments[0]) if index not in written)
            written = set()
        elif undo is _remove_item:
            index = length if arguments[0] < 0 else arguments[0]
            if index < length:
                written = {other + (other >= index) for other in written}
            written.add(index)
        else:
            index = arguments[0] % length
            if index not in written:
                removed += size_of(arguments[1])
            if undo is _set_item:
                written.add(index)
            else:
                written = {other - (other > index) for other in written if other != index}
    return sum(size_of(items[index]) for index in written) - removed


def _lengths_before(steps: Sequence[Step], length: int) -> list[int]:
    """The length of a list before each of these changes. `length`: that after the last."""
    lengths = []
    for undo, _, *arguments in reversed(steps):
        if undo is List.restore:
            length = len(arguments[0])
        elif undo is _insert_item or undo is _remove_item:
            length = arguments[-1]
        lengths.append(length)
    return lengths[::-1]
