"""A sharded dict, for large containers.

When a dict is full, it rehashes all of its items at once. That takes 20 ms for 200,000 items, and a second for ten million. Here, it
takes about a millisecond for any number of items. A lookup is slower, so small containers use a plain dict.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from itertools import chain
from typing import Any

LARGE = 16_384
"""The maximum number of items of a container for which one dict is used."""

PART = 4_096
"""The maximum number of items of one part."""

_WAYS = 8
"""The number of parts into which a full part is divided: the more, the less often an item moves while a dict grows."""

_LOOKS = 4
"""The number of parts that `extend` checks for having too many items. Any parts will do, since hashes spread evenly."""

_LOADED_PARTS = 128
"""The number of parts that a large container gets at once when it is loaded. Small parts cost little, and dividing much."""

_MAX_PARTS = 1 << 20


class PartedDict:
    """A dict whose items are in many dicts, by the lowest bits of their keys' hashes (extendible hashing). It has what containers need.

    Invariant: `_parts` has a power of two slots, and a key is in the dict in the slot that the lowest bits of its hash name. A dict
    is in all slots that agree in as many of the lowest bits as its keys do.
    """

    __slots__ = ("_mask", "_parts", "_size")

    def __init__(self, items: dict[Any, Any], min_parts: int = 1) -> None:
        """`min_parts` is a power of two."""
        slots = max(min_parts, 1 << (2 * len(items) // PART).bit_length())
        self._parts: list[dict[Any, Any]] = [{} for _ in range(slots)]
        self._mask = slots - 1
        self._size = len(items)
        for key, value in items.items():
            self._parts[hash((key,)) & self._mask][key] = value

    def __len__(self) -> int:
        return self._size

    def __contains__(self, key: object) -> bool:
        return key in self._parts[hash((key,)) & self._mask]  # the hash of a tuple has good lowest bits, that of an int has not

    def part(self, key: Any) -> dict[Any, Any]:
        """Return the part that holds `key`, if the key is present. The caller may overwrite a present key's value there."""
        return self._parts[hash((key,)) & self._mask]

    def __getitem__(self, key: Any) -> Any:
        return self._parts[hash((key,)) & self._mask][key]

    def get(self, key: Any, default: Any = None) -> Any:
        return self._parts[hash((key,)) & self._mask].get(key, default)

    def __setitem__(self, key: Any, value: Any) -> None:
        slot = hash((key,)) & self._mask
        part = self._parts[slot]
        is_new = key not in part
        part[key] = value
        if is_new:
            self._size += 1  # before any call, at which the stack could end
            if len(part) > PART:
                self._divide(slot)

    def __delitem__(self, key: Any) -> None:
        del self._parts[hash((key,)) & self._mask][key]
        self._size -= 1

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(self.parts())

    def items(self) -> Iterator[tuple[Any, Any]]:
        return chain.from_iterable(part.items() for part in self.parts())

    def extend(self, items: Sequence[tuple[Any, Any]]) -> None:
        """Add many items, whose keys must be missing. Parts are divided a few at a time, so some may have more than `PART` for a while."""
        parts, mask = self._parts, self._mask
        for key, value in items:
            parts[hash((key,)) & mask][key] = value
        self._size += len(items)
        for key, _ in items[-_LOOKS:]:
            slot = hash((key,)) & self._mask
            if len(parts[slot]) > PART:
                self._divide(slot)

    def values_of(self, keys: Iterable[Any], default: Any) -> list[Any]:
        """See the module's function `values_of`."""
        parts, mask = self._parts, self._mask
        return [parts[hash((key,)) & mask].get(key, default) for key in keys]

    def map_values(self, convert: Callable[[list[Any]], Iterable[Any]]) -> PartedDict:
        """See the module's function `map_values`."""
        converted = {id(part): map_values(part, convert) for part in self.parts()}
        result = copy(self)
        result._parts = [converted[id(part)] for part in self._parts]
        return result

    def clear(self) -> None:
        empty: dict[int, dict[Any, Any]] = {id(part): {} for part in self._parts}  # `parts` may be iterating over these slots
        self._parts, self._size = [empty[id(part)] for part in self._parts], 0

    def parts(self) -> Iterator[dict[Any, Any]]:
        """Yield each part once. The items may change meanwhile: a key that stays is in exactly one of the yielded parts.

        So the next slot is found only when it is asked for, in the order of the reversed bits: there, the two halves of a dict follow each
        other, and none that has been passed is met again.
        """
        slot = 0
        while True:
            part = self._parts[slot]
            bit = self._bit(slot) >> 1
            yield part
            while slot & bit:
                slot ^= bit
                bit >>= 1
            if not bit:
                return
            slot |= bit

    def pop_part(self) -> bool:
        """Drop one part, to free the dict in steps; it must not be used afterwards. Returns whether parts remain."""
        del self._parts[-1:]
        return bool(self._parts)

    def _bit(self, slot: int) -> int:
        """The lowest bit in which the hashes of a dict's keys may differ."""
        parts, bit = self._parts, 1
        while bit <= self._mask and parts[slot ^ bit] is not parts[slot]:
            bit *= 2
        return bit

    def _divide(self, slot: int) -> None:
        """Split one dict into `_WAYS`, by the next bits of the hashes."""
        parts = self._parts
        part = parts[slot]
        bit = self._bit(slot)
        while _WAYS * bit > len(parts):
            if len(parts) == _MAX_PARTS:
                return  # the hashes collide, so dividing would not help
            parts += parts
            self._mask = 2 * self._mask + 1
        divided: list[dict[Any, Any]] = [{} for _ in range(_WAYS)]
        for key, value in part.items():
            divided[hash((key,)) // bit % _WAYS][key] = value
        parts[slot & bit - 1 :: bit] = divided * (len(parts) // bit // _WAYS)  # in one step, since the stack can end in a loop


def values_of(items: dict[Any, Any] | PartedDict, keys: Iterable[Any], default: Any) -> list[Any]:
    """The values of many keys; `default` for each that is not there."""
    return items.values_of(keys, default) if isinstance(items, PartedDict) else [items.get(key, default) for key in keys]


def keys_in_bucket(items: dict[Any, Any] | PartedDict, bucket: int, buckets: int) -> list[Any]:
    """The keys whose hash is `bucket` modulo `buckets`, a power of two. Only the parts that can hold such keys are searched."""
    slots = items._parts[bucket & items._mask :: buckets] if isinstance(items, PartedDict) else [items]
    parts, mask = {id(part): part for part in slots}.values(), buckets - 1
    return [key for part in parts for key in part if hash((key,)) & mask == bucket]


def map_values(items: dict[Any, Any] | PartedDict, convert: Callable[[list[Any]], Iterable[Any]]) -> Any:
    """Return a copy of the same class with other values. `convert` gets the values of one part at a time."""
    if isinstance(items, PartedDict):
        return items.map_values(convert)
    return dict(zip(items, convert([*items.values()]), strict=True))


def enlarged(items: dict[Any, Any] | PartedDict, more: Sequence[tuple[Any, Any]]) -> dict[Any, Any] | PartedDict:
    """Add `more`, whose keys must be missing, to `items`. Returns `items`, or a new PartedDict if one dict would be too large."""
    if type(items) is dict and len(items) + len(more) > LARGE:
        items = PartedDict(items, _LOADED_PARTS)
    if isinstance(items, PartedDict):
        items.extend(more)
    else:
        items.update(more)
    return items
