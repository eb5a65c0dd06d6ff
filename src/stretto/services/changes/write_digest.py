"""Computes the write digest of a service; see `stretto.core.write_digest`. **It is stored, so its definition never changes.**

A checksum of the changes would depend on how a method makes them, and would keep a difference that a later call has removed. So the digest
is a sum over the items that the containers hold, and a change subtracts the old item's hash and adds the new one's.

The index of a List's item changes with each removal before it. So a List counts as the pairs of its neighbours, of which a change
touches only a few. Lists that repeat items can have the same pairs in another order; only the checkpoints' digests tell those apart.

The same walk over an entry's undo steps yields its changes; see `stretto.services.changes.redo`.

Custom kinds of containers are not covered. docs/reference/file-formats.md specifies the digest.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import chain, islice, pairwise
from typing import TYPE_CHECKING, Any, NamedTuple
from zlib import crc32

from msgspec import Raw

from stretto.core.state_machine import Undo, encode
from stretto.core.write_digest import DIGEST_MASK
from stretto.services.containers import Cell, List, Map, SortedSet, _insert_item, _overwrite, _remove, _remove_item, _set_item
from stretto.services.deep_stack import on_own_stack
from stretto.services.definition import _withdraw
from stretto.services.undo_log import Container, Step, insert

_END = Raw(b"\xc1")
"""The neighbour of a List's first and last items. No MessagePack value begins with this byte."""

_KEY_STEPS = (_overwrite, insert, _remove)
_LIST_STEPS = (_set_item, _insert_item, _remove_item, List.restore)


class Covered(NamedTuple):
    """A container that the digest covers. `seed`: the CRC-32 of its attribute's `name`."""

    container: Any
    seed: int
    name: str


class ServiceDigester:
    """The `WriteDigester` of these containers, which are given by name."""

    def __init__(self, containers: Mapping[str, Container]) -> None:
        self._covered = tuple(
            Covered(container, crc32(name.encode(errors="surrogatepass")), name)
            for name, container in containers.items()
            if isinstance(container, Map | SortedSet | List | Cell)
        )

    def total(self) -> int:
        return sum(_sum_of(seed, _pairs_of(container)) for container, seed, _ in self._covered)

    def changes(self, entries: Sequence[Sequence[Undo]]) -> list[int]:
        return _changes(self._covered, entries, None, [])

    def changes_of_last(self, undos: Sequence[Undo], counts: list[int]) -> tuple[int, bytes | None]:
        """See `stretto.core.redo.Redo.changes_of`."""
        made: list[Any] = []
        (change,) = _changes(self._covered, (undos,), made, counts)
        if not (made and all(made)):
            return change, None if made else b""
        made.reverse()
        try:
            return change, encode(made)
        except Exception:  # each entry comes here, so the usual case saves a call
            return change, stored_bytes(made) or None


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


def changes(covered: Sequence[Covered], entries: Sequence[Sequence[Undo]], made: list[Any] | None, counts: list[int]) -> list[int]:
    """See `WriteDigester`. `made` gets the changes of a single entry, the last one first, and None for each step that is not covered.
    `counts` has the number of steps of each of its calls, or is empty. It gets the number of their changes instead.

    Twin in C: `changes` in `services/changes/_write_digest.c`.
    """
    rewind = _Rewind(covered, [] if made is None else made)
    try:
        found = [rewind.take_entry(undos, counts) & DIGEST_MASK for undos in reversed(entries)]
    finally:
        rewind.restore_lists()
    return found[::-1]


class _Rewind:
    """Goes through undo steps, the last one first. A step holds the old item; the new one is what the next step has replaced.

    The neighbours in a List depend on all later steps. So those are undone in place, and redone afterwards.
    """

    def __init__(self, covered: Sequence[Covered], made: list[Any]) -> None:
        self._covered = {id(each.container): each for each in covered}
        self._made, self._note = made, made.append
        self._later: dict[tuple[int, Any], tuple[int, Step]] = {}  # by container and key, the last step taken, after the number of its call
        self._call = 0
        self._appended = dict.fromkeys(self._covered, 0)  # how many last items of each List are taken back, but not spliced yet
        self._hashes: dict[tuple[int, Any], int] = {}  # by container and key, of the item before the steps so far; 0 for none
        self._redo: list[tuple[list[Any], slice, list[Any]]] = []

    def take_entry(self, undos: Sequence[Undo], counts: list[int]) -> int:
        """By how much the changes of this entry have changed the sum."""
        steps, change = chain.from_iterable(reversed(undos)), 0
        for self._call in reversed(range(len(counts) or 1)):
            noted = len(self._made)
            change += sum(map(self._take, islice(steps, counts[self._call] if self._call else None)))
            change += sum(map(self._take_appends, self._covered.values()))
            if counts:
                counts[self._call] = len(self._made) - noted
        return change

    def _take(self, step: Step) -> int:
        undo, container, *arguments = step
        if (covered := self._covered.get(id(container))) is None or undo not in (setattr, *_KEY_STEPS, *_LIST_STEPS):
            if undo is not _withdraw:
                self._note(None)
            return 0
        if undo is _remove_item and arguments == [-1, len(container._items) - self._appended[id(container)] - 1]:
            self._appended[id(container)] += 1
            return 0
        if undo in _LIST_STEPS:
            return self._take_appends(covered) + self._splice(covered, *_splice_of(undo, len(container._items), arguments))
        key, held = (None, {None: container._value}) if undo is setattr else (arguments[0], container._items)
        after = self._hashes.get((id(container), key))
        if after is None:
            after = _hash(covered.seed, key, held[key]) if key in held else 0
            self._note((covered.name, key, held[key]) if key in held else (covered.name, key))
        elif (later := self._later[id(container), key])[0] != self._call:  # our value is the one that the next call has replaced
            self._note((covered.name, key, *later[1][3:]))
        self._later[id(container), key] = self._call, step
        before = self._hashes[id(container), key] = 0 if undo is _remove else _hash(covered.seed, key, arguments[1])
        return after - before

    def _take_appends(self, covered: Covered) -> int:
        """Appends in a row are one splice."""
        count, self._appended[id(covered.container)] = self._appended[id(covered.container)], 0
        return count and self._splice(covered, (length := len(covered.container._items)) - count, length, [])

    def _splice(self, covered: Covered, start: int, stop: int, old: list[Any]) -> int:
        if start == stop and not old:  # the step's change has not happened
            return 0
        seed, items = covered.seed, covered.container._items
        new = items[start:stop]
        left, right = items[start - 1 : start] or [_END], items[stop : stop + 1] or [_END]
        change = sum_of(seed, pairwise(left + new + right)) - sum_of(seed, pairwise(left + old + right))
        items[start:stop] = old
        self._note((covered.name, (start, start + len(old)), new))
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
