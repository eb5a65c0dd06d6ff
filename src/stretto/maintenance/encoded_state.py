"""The state of a service as encoded values, to which effects are applied without the service's code.

The present code may lack a field or a container of the past, and would lose it or refuse it. A checkpoint and the later changes have the
same encoding, so the one can take the other unread. `stretto.services.state.chunks` and `stretto.services.changes.redo` have the formats.
"""

from collections.abc import Iterator
from itertools import chain
from typing import Any

import msgspec
from msgspec import Raw

from stretto.core.state_machine import encode
from stretto.services.changes.redo import decode_changes
from stretto.services.edits.description import Description
from stretto.services.edits.losses import decode_chunk
from stretto.services.reader import Sort, sort_of
from stretto.services.state.snapshot_view import array
from stretto.services.values.untyped import decode_untyped

_PART_BYTES = 64 << 10
_NIL = Raw(encode(None))

_decode_items = msgspec.msgpack.Decoder(list[Raw]).decode
_decode_pairs = msgspec.msgpack.Decoder(list[tuple[Raw, Raw]]).decode


def pairs_in(sort: Sort, part: bytes | Raw) -> list[tuple[Raw, Raw]]:
    """The keys and values in a part of a map, a set or a cell, as their changes have them."""
    if sort is Sort.MAP:
        return _decode_pairs(part)
    return [(member, _NIL) for member in _decode_items(part)] if sort is Sort.SET else [(_NIL, Raw(part))]


class EncodedState:
    """Only the containers that change are split into their items. The methods raise msgspec.DecodeError for malformed bytes."""

    def __init__(self) -> None:
        self._version = 1
        self._parts: dict[str, list[bytes]] = {}  # in the order of the checkpoint; empty for a container that has been split
        self._items: dict[str, tuple[Sort, Any]] = {}  # of those: a list of values, or a dict of them by their keys

    def add(self, piece: bytes) -> None:
        """Take the next chunk of a checkpoint."""
        self._version, parts = decode_chunk(piece)
        for name, part in parts:
            self._parts.setdefault(name, []).append(bytes(part))

    def apply(self, changes: bytes, description: Description) -> None:
        """Make the changes of the next entry."""
        for change in decode_changes(changes):
            sort, items = self._items.get(change.name) or self._split(change.name, description)
            if sort is Sort.LIST:
                items[slice(*decode_untyped(change.key))] = map(bytes, _decode_items(change.value))
            elif change.value:
                items[bytes(change.key)] = bytes(change.value)
            else:
                items.pop(bytes(change.key), None)

    def _split(self, name: str, description: Description) -> tuple[Sort, Any]:
        if name not in description.containers:
            raise msgspec.DecodeError(f"a logged call has changed the container {name!r}, which the active code lacks")
        sort, parts, self._parts[name] = sort_of(description.containers[name]), self._parts.get(name, []), []
        if sort is Sort.LIST:
            self._items[name] = sort, [*map(bytes, chain.from_iterable(map(_decode_items, parts)))]
        else:
            self._items[name] = sort, {bytes(key): bytes(value) for part in parts for key, value in pairs_in(sort, part)}
        return self._items[name]

    def pieces(self) -> list[bytes]:
        """The chunks of a checkpoint. An empty container has a part too, which replaces what `__init__` puts there."""
        parts = ((name, part) for name, stored in self._parts.items() for part in stored or self._joined(*self._items[name]))
        return [encode((self._version, [(name, Raw(part))])) for name, part in parts] or [encode((self._version, ()))]

    def _joined(self, sort: Sort, items: Any) -> Iterator[bytes]:
        if sort is Sort.CELL:
            yield from items.values()
            return
        batch, size = list[bytes](), 0
        for item in items if sort is Sort.LIST else sorted(items, key=decode_untyped):
            if size >= _PART_BYTES:
                yield array(batch)
                batch, size = [], 0
            batch.append(encode((Raw(item), Raw(items[item]))) if sort is Sort.MAP else item)
            size += len(batch[-1])
        yield array(batch)
