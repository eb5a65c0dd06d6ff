"""Distinct keys in order that are cheap to change: the index of the sorted containers.

Adding a key is on the hot path of every service that scans. The library `sortedcontainers` would do the same, but takes twice the time,
since it also counts positions.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import islice
from sys import maxsize
from typing import Any

from stretto.services.interruption import keep_whole

keep_whole(__name__)

_MAX_CHUNK = 512

_FREED_AT_ONCE = 8_192
"""The most keys that one call of `free` drops. Each takes a cache miss, so five million at once would take tenths of a second."""


class OrderedKeys:
    """Distinct keys in order, in chunks of at most `_MAX_CHUNK`.

    Invariant: `_chunks[i]` holds, in order, the keys that are at least `_bounds[i - 1]` and less than `_bounds[i]`, where these exist. A
    chunk is empty only if it is the only one. How the keys are divided into chunks depends on their history; no result does.

    `add` and `remove` call nothing while chunks and bounds disagree, since the stack can end at any call.
    """

    __slots__ = ("_bounds", "_chunks")

    def __init__(self, keys: Iterable[Any] = ()) -> None:
        self._chunks: list[list[Any]] = [[]]
        self._bounds: list[Any] = []
        self.extend(keys)

    def add(self, key: Any) -> None:
        """Add `key`, if it is missing."""
        chunk_index = bisect_right(self._bounds, key)
        chunk = self._chunks[chunk_index]
        index = bisect_right(chunk, key)
        if index and chunk[index - 1] == key:
            return
        chunk.insert(index, key)
        if len(chunk) > _MAX_CHUNK:
            upper = chunk[_MAX_CHUNK // 2 :]
            del chunk[_MAX_CHUNK // 2 :]
            self._chunks[chunk_index + 1 : chunk_index + 1] = [upper]
            self._bounds[chunk_index:chunk_index] = [upper[0]]

    def extend(self, keys: Iterable[Any]) -> None:
        """Add many keys, which must be missing. That is fast if they are greater than all present keys."""
        ordered, last = sorted(keys), self._chunks[-1]
        if last and ordered and ordered[0] < last[-1]:
            for key in ordered:
                self.add(key)
            return
        half = _MAX_CHUNK // 2
        chunks = [ordered[start : start + half] for start in range(0, len(ordered), half)]
        if not last and chunks:
            self._chunks.pop()
        self._chunks += chunks
        self._bounds += [chunk[0] for chunk in chunks[0 if last else 1 :]]

    def remove(self, key: Any) -> None:
        """Remove `key`, if it is there."""
        chunk_index = bisect_right(self._bounds, key)
        chunk = self._chunks[chunk_index]
        index = bisect_right(chunk, key)
        if index and chunk[index - 1] == key:
            del chunk[index - 1]
        if not chunk and self._bounds:
            del self._chunks[chunk_index]
            del self._bounds[chunk_index - 1 if chunk_index else 0]

    def span(self, start: Any = None, stop: Any = None, reverse: bool = False) -> Iterator[Any]:
        """The keys with `start` <= key < `stop`, in ascending or descending order. The keys must not change during the iteration."""
        chunks = self._chunks
        first, low = (0, 0) if start is None else self._find(start)
        last, high = (len(chunks) - 1, len(chunks[-1])) if stop is None else self._find(stop)
        chunk_indices = range(first, last + 1)
        for chunk_index in reversed(chunk_indices) if reverse else chunk_indices:
            chunk = chunks[chunk_index][low if chunk_index == first else 0 : high if chunk_index == last else None]
            yield from reversed(chunk) if reverse else chunk

    def first(self, limit: int | None, start: Any = None, stop: Any = None) -> list[Any]:
        """The first `limit` keys of `span(start, stop)`. Mostly they are in one chunk, and a slice of it takes half the time."""
        chunk_index = 0 if start is None else bisect_right(self._bounds, start)
        chunk = self._chunks[chunk_index]
        low = 0 if start is None else bisect_left(chunk, start)
        end = len(chunk) if limit is None else min(low + limit, len(chunk))
        high = end if stop is None or end < low else bisect_left(chunk, stop, low, end)
        if high < low or (high == len(chunk) and chunk_index + 1 < len(self._chunks) and high - low != limit):
            if limit is not None and limit > maxsize and len(keys := list(islice(self.span(start, stop), _MAX_CHUNK + 1))) <= _MAX_CHUNK:
                return keys  # `islice` refuses such a limit, but another replica may have these keys in one chunk
            return list(islice(self.span(start, stop), limit))
        return chunk[low:high]

    def rank(self, key: Any) -> int:
        """How many keys are less than `key`. This takes longer the more chunks there are."""
        chunk_index, index = self._find(key)
        return sum(map(len, self._chunks[:chunk_index])) + index

    def count(self, start: Any = None, stop: Any = None) -> int:
        """The number of keys in `span(start, stop)`, from the lengths of their chunks."""
        chunks = self._chunks
        first, low = (0, 0) if start is None else self._find(start)
        last, high = (len(chunks), 0) if stop is None else self._find(stop)
        return sum(map(len, chunks[first:last])) + high - low if (first, low) < (last, high) else 0

    def between(self, start: int, stop: int) -> Iterator[Any]:
        """The keys of these ranks, `start` <= rank < `stop`, in ascending order. The keys must not change during the iteration."""
        for chunk in self._chunks:
            if stop <= 0:
                return
            if start < len(chunk):
                yield from chunk[max(start, 0) : stop]
            start -= len(chunk)
            stop -= len(chunk)

    def __contains__(self, key: Any) -> bool:
        chunk_index, index = self._find(key)
        return self._chunks[chunk_index][index : index + 1] == [key]

    def after(self, key: Any, count: int) -> list[Any]:
        """The first `count` keys that are greater than `key`; of all if it is None."""
        chunk_index, index = (0, 0) if key is None else self._find(key)
        found = self._chunks[chunk_index][index : index + count + 1]
        if found and found[0] == key:
            del found[0]
        while len(found) < count and chunk_index + 1 < len(self._chunks):
            chunk_index += 1
            found += self._chunks[chunk_index][: count - len(found)]
        return found[:count]

    def free(self) -> bool:
        """Drop some keys, to free the index in steps; it must not be used afterwards. Returns whether more remain."""
        count = _FREED_AT_ONCE // _MAX_CHUNK
        del self._chunks[-count:], self._bounds[-count:]
        return bool(self._chunks)

    def _find(self, key: Any) -> tuple[int, int]:
        chunk_index = bisect_right(self._bounds, key)
        return chunk_index, bisect_left(self._chunks[chunk_index], key)
