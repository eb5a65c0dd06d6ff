"""A sharded dict, for large containers.

When a dict is full, it rehashes all of its items at once. That takes 20 ms for 200,000 items, and a second for ten million. Here, it
takes about a millisecond for any number of items. A lookup is slower, so small containers use a plain dict.

A checkpoint is in the order of the keys. If hashes chose the parts, writing one would first sort all keys, and then miss the processor's
cache for each. So each part holds a range of keys. How the keys are divided depends on their history; no result does.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from itertools import chain, repeat
from operator import itemgetter
from typing import Any

LARGE = 16_384
"""The maximum number of items of a container for which one dict is used."""

PART = 2_560
"""The maximum number of items of one part. A new part gets half of that, which nearly fills a dict's table."""

_SPARSE_BYTES = 256
"""The memory per item above which a part is copied. A dict shrinks only when it gains keys, and a range may never gain one again."""

_key_of = itemgetter(0)


class PartedDict:
    """A dict whose items are in many dicts, by ranges of keys. It has what containers need. Its keys must be comparable.

    Invariant: `_parts[i]` holds the keys that are at least `_bounds[i - 1]` and less than `_bounds[i]`, where these exist. Setting and
    deleting call nothing while parts, bounds and size disagree, since the stack can end at any call.
    """

    __slots__ = ("_bounds", "_parts", "_size")

    def __init__(self, items: dict[Any, Any]) -> None:
        self.clear()
        self.extend(items.items())

    def __len__(self) -> int:
        return self._size

    def part(self, key: Any) -> dict[Any, Any]:
        """Return the part that holds `key`, if the key is present. The caller may overwrite a present key's value there.

        Another replica may have these items in a plain dict, which looks up any hashable object. One without an order may even equal
        a key, as a memoryview equals bytes. So all parts are searched for it.
        """
        try:
            return self._parts[bisect_right(self._bounds, key)]
        except RecursionError:
            raise
        except Exception:
            return next((part for part in self._parts if key in part), {})

    def __contains__(self, key: object) -> bool:
        return key in self.part(key)

    def __getitem__(self, key: Any) -> Any:
        return self.part(key)[key]

    def get(self, key: Any, default: Any = None) -> Any:
        return self.part(key).get(key, default)

    def __setitem__(self, key: Any, value: Any) -> None:
        index = bisect_right(self._bounds, key)
        part = self._parts[index]
        is_new = key not in part
        part[key] = value
        if is_new:
            self._size += 1
            if len(part) > PART:
                self._halve(index)

    def _halve(self, index: int) -> None:
        pairs = sorted(self._parts[index].items(), key=_key_of)
        middle = len(pairs) // 2
        self._parts[index : index + 1] = [dict(pairs[:middle]), dict(pairs[middle:])]
        self._bounds[index:index] = [pairs[middle][0]]

    def __delitem__(self, key: Any) -> None:
        index = bisect_right(self._bounds, key)
        part = self._parts[index]
        del part[key]
        self._size -= 1
        if part.__sizeof__() > _SPARSE_BYTES * len(part):
            self._shrink(index)

    def _shrink(self, index: int) -> None:
        """Copy a sparse part. Join it with a neighbour if they fit into one, or keys that pass through would leave ever more parts."""
        parts = self._parts
        for first in (index - 1, index):
            if 0 <= first < len(self._bounds) and len(parts[first]) + len(parts[first + 1]) <= PART:
                parts[first : first + 2] = [dict(chain(parts[first].items(), parts[first + 1].items()))]
                del self._bounds[first]
                return
        parts[index] = dict(parts[index].items())

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(self._parts)

    def items(self) -> Iterator[tuple[Any, Any]]:
        return chain.from_iterable(part.items() for part in self._parts)

    def extend(self, items: Iterable[tuple[Any, Any]]) -> None:
        """Add many items, whose keys must be missing. That is fast if they are greater than all present keys."""
        pairs, last = sorted(items, key=_key_of), self._parts[-1]
        if pairs and self._size and not (last and max(last) < pairs[0][0]):
            for key, value in pairs:
                self[key] = value
            return
        half = (PART + 1) // 2
        first = max(0, half - len(last))
        last.update(pairs[:first])
        self._parts += [dict(pairs[start : start + half]) for start in range(first, len(pairs), half)]
        self._bounds += [key for key, _ in pairs[first::half]]
        self._size += len(pairs)

    def clear(self) -> None:
        self._parts: list[dict[Any, Any]] = [{}]
        self._bounds: list[Any] = []
        self._size = 0

    def pop_part(self) -> bool:
        """Drop one part, to free the dict in steps; it must not be used afterwards. Returns whether parts remain."""
        del self._parts[-1:], self._bounds[-1:]
        return bool(self._parts)


type Items = dict[Any, Any] | PartedDict


def parts_of(items: Items, start: Any = None, stop: Any = None) -> list[dict[Any, Any]]:
    """The dicts that may hold keys with `start` <= key < `stop`, in the order of their ranges. Within a dict, the keys have no order."""
    if not isinstance(items, PartedDict):
        return [items]
    first = 0 if start is None else bisect_right(items._bounds, start)
    return items._parts[first : None if stop is None else bisect_left(items._bounds, stop) + 1]


def values_of(items: Items, keys: list[Any], default: Any) -> list[Any]:
    """The values of many keys, which must be in order; `default` for each that is not there."""
    parts, bounds = (items._parts, items._bounds) if isinstance(items, PartedDict) else ([items], [])
    values: list[Any] = []
    while (start := len(values)) < len(keys):
        index = bisect_right(bounds, keys[start])
        end = bisect_left(keys, bounds[index], start + 1) if index < len(bounds) else None
        values += map(parts[index].get, keys[start:end], repeat(default))
    return values


def map_values(items: Items, convert: Callable[[list[Any]], Iterable[Any]]) -> Any:
    """Return a copy of the same class with other values. `convert` gets the values of one part at a time."""
    if not isinstance(items, PartedDict):
        return dict(zip(items, convert([*items.values()]), strict=True))
    result = copy(items)
    result._parts, result._bounds = [map_values(part, convert) for part in items._parts], [*items._bounds]
    return result


def enlarged(items: Items, more: Sequence[tuple[Any, Any]]) -> Items:
    """Add `more`, whose keys must be missing, to `items`. Returns `items`, or a new PartedDict if one dict would be too large."""
    if type(items) is dict and len(items) + len(more) > LARGE:
        items = PartedDict(items)
    if isinstance(items, PartedDict):
        items.extend(more)
    else:
        items.update(more)
    return items
