"""Computes the write digest of a service; see `stretto.core.write_digest`. **It is stored, so its definition never changes.**

A checksum of the changes would depend on how a method makes them, and would keep a difference that a later call has removed. So the digest
is a sum over the items that the containers hold, and a change subtracts the old item's hash and adds the new one's.

The index of a List's item changes with each removal before it. So a List counts as the pairs of its neighbours, of which a change
touches only a few. Lists that repeat items can have the same pairs in another order; only the checkpoints' digests tell those apart.

Custom kinds of containers are not covered. docs/reference/file-formats.md specifies the digest.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import chain, pairwise
from typing import TYPE_CHECKING, Any, NamedTuple
from zlib import crc32

from msgspec import Raw

from stretto.core.state_machine import Undo, encode
from stretto.core.write_digest import DIGEST_MASK
from stretto.services.containers import Cell, List, Map, SortedSet, _insert_item, _overwrite, _remove, _remove_item, _set_item
from stretto.services.deep_stack import on_own_stack
from stretto.services.undo_log import Container, Step, insert

_END = Raw(b"\xc1")
"""The neighbour of a List's first and last items. No MessagePack value begins with this byte."""

_KEY_STEPS = (_overwrite, insert, _remove)
_LIST_STEPS = (_set_item, _insert_item, _remove_item, List.restore)


class Covered(NamedTuple):
    """A container that the digest covers. `seed`: the CRC-32 of its attribute's name."""

    container: Any
    seed: int


class ServiceDigester:
    """The `WriteDigester` of these containers, which are given by name."""

    def __init__(self, containers: Mapping[str, Container]) -> None:
        self._covered = tuple(
            Covered(container, crc32(name.encode(errors="surrogatepass")))
            for name, container in containers.items()
            if isinstance(container, Map | SortedSet | List | Cell)
        )

    def total(self) -> int:
        return sum(_sum_of(seed, _pairs_of(container)) for container, seed in self._covered)

    def changes(self, entries: Sequence[Sequence[Undo]]) -> list[int]:
        return _changes(self._covered, entries)


def _pairs_of(container: Any) -> Iterable[tuple[Any, Any]]:
    if isinstance(container, List):
        return pairwise(chain([_END], container._items, [_END]))
    return [(None, container._value)] if isinstance(container, Cell) else container._items.items()


def stored_bytes(value: Any) -> bytes:
    """A key or value as a checkpoint holds it; empty if it has no encoding. An exception here would stop every replica."""
    try:
        try:
            return encode(value)
        except RecursionError:
            return on_own_stack(encode, value)
    except MemoryError:
        raise
    except Exception:
        return b""


def _hash(seed: int, key: Any, value: Any) -> int:
    """A CRC is linear, so a sum of CRCs would too often miss that two keys have swapped their values. Squaring prevents that."""
    checksum = crc32(stored_bytes(value), crc32(stored_bytes(key), seed))
    return checksum * checksum >> 16


def sum_of(seed: int, pairs: Iterable[tuple[Any, Any]]) -> int:
    """The sum of the hashes of these keys and values. Twin in C: `sum_of` in `services/changes/_write_digest.c`."""
    return sum(_hash(seed, key, value) for key, value in pairs) & DIGEST_MASK


def changes(covered: Sequence[Covered], entries: Sequence[Sequence[Undo]]) -> list[int]:
    """See `WriteDigester`. Twin in C: `changes` in `services/changes/_write_digest.c`."""
    rewind = _Rewind(covered)
    try:
        found = [sum(rewind.take(step) for undo in reversed(undos) for step in undo) & DIGEST_MASK for undos in reversed(entries)]
    finally:
        rewind.restore_lists()
    return found[::-1]


class _Rewind:
    """Goes through undo steps, the last one first. A step holds the old item; the new one is what the next step has replaced.

    The neighbours in a List depend on all later steps. So those are undone in place, and redone afterwards.
    """

    def __init__(self, covered: Sequence[Covered]) -> None:
        self._seeds = {id(container): seed for container, seed in covered}
        self._hashes: dict[tuple[int, Any], int] = {}  # by container and key, of the item before the steps so far; 0 for none
        self._redo: list[tuple[list[Any], slice, list[Any]]] = []

    def take(self, step: Step) -> int:
        """By how much the change of this step has changed the sum."""
        undo, container, *arguments = step
        if (seed := self._seeds.get(id(container))) is None:
            return 0
        if undo in _LIST_STEPS:
            return self._splice(seed, container._items, *_splice_of(undo, len(container._items), arguments))
        if undo is setattr:
            key, held = None, {None: container._value}
        elif undo in _KEY_STEPS:
            key, held = arguments[0], container._items
        else:
            return 0
        after = self._hashes.get((id(container), key))
        if after is None:
            after = _hash(seed, key, held[key]) if key in held else 0
        before = self._hashes[id(container), key] = 0 if undo is _remove else _hash(seed, key, arguments[1])
        return after - before

    def _splice(self, seed: int, items: list[Any], start: int, stop: int, old: list[Any]) -> int:
        new = items[start:stop]
        left, right = items[start - 1 : start] or [_END], items[stop : stop + 1] or [_END]
        change = sum_of(seed, pairwise(left + new + right)) - sum_of(seed, pairwise(left + old + right))
        items[start:stop] = old
        self._redo.append((items, slice(start, start + len(old)), new))
        return change

    def restore_lists(self) -> None:
        for items, span, new in reversed(self._redo):
            items[span] = new


def _splice_of(undo: Any, length: int, arguments: list[Any]) -> tuple[int, int, list[Any]]:
    """The span of a List that an undo step replaces, and the items that it puts there. The step's change may not have happened."""
    if undo is List.restore:
        return 0, length, arguments[0]
    index = arguments[0]
    if undo is _set_item:
        return index % length, index % length + 1, [arguments[1]]
    if undo is _insert_item:
        return index, index, [arguments[1]] if length < arguments[2] else []
    start = arguments[1] if index < 0 else index
    return start, start + (length > arguments[1]), []


if TYPE_CHECKING:
    _changes, _sum_of = changes, sum_of
else:
    try:
        from stretto.services.changes._write_digest import changes as _changes
        from stretto.services.changes._write_digest import sum_of as _sum_of
    except ImportError:
        _changes, _sum_of = changes, sum_of
