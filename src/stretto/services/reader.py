"""Turns stored bytes into the plain data that an operator may see, from a `Description` alone. It runs none of the service's code.

Only its type tells a secret from other text. So each `SecretStr` is masked, at any depth, and a field that the type lacks is dropped.
The description must be that of the code that has written the bytes.
"""

from collections.abc import Callable, Collection, Iterator
from enum import Enum, auto
from typing import Any, NamedTuple

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from stretto.core.timers import HELD_SUFFIX
from stretto.services.deep_stack import on_own_stack
from stretto.services.edits.description import ANY, ENUM, NONE, RECORD, SECRET, UNION, Description, Field, IfAbsent, Record, Shape, Stored
from stretto.services.values.models import EXTRA_KEY, SECRET_ENDINGS
from stretto.services.values.untyped import decode_untyped, hashable

MASK = "**********"
SEQUENCES = frozenset(("list", "vartuple", "set", "frozenset"))
"""The kinds of type with any number of items of one type."""
DICTS = frozenset(("dict", "frozendict"))

type Read = Callable[[Any], Any]
type Items = tuple[list[Any] | None, list[Any]]
"""The keys, which only a map has, and the values."""

_ABSENT = object()


class Sort(Enum):
    """The form of a container."""

    MAP = auto()
    SET = auto()
    LIST = auto()
    CELL = auto()
    OTHER = auto()
    """The keyspace of a Redis store."""


_SORTS = {"Map": Sort.MAP, "SortedMap": Sort.MAP, "Timers": Sort.MAP, "SortedSet": Sort.SET, "List": Sort.LIST, "Cell": Sort.CELL}


class Contents(NamedTuple):
    """The types in a container. Only a map has a `key`; the members of a set are its values."""

    sort: Sort
    key: Shape | None
    value: Shape


class _Slot(NamedTuple):
    """How one field of a record is read. `key`: its name or position in the encoding; `default`: its stored value if it is left out."""

    name: str
    key: str | int
    shape: Shape
    default: Any


class Reader:
    """Reads the values of one description. Its methods raise msgspec.DecodeError if the bytes do not fit.

    A record has the form that it has in JSON calls. With `by_name`, each is a dict of all its fields, by their names in Python.
    Text may have become a secret since. So it is masked too if the `later` description has a secret under the same name: that of a
    field or a parameter, of a container, or of the method that has returned it.
    """

    def __init__(self, description: Description, *, by_name: bool = False, later: Description | None = None) -> None:
        self.description = description
        self.containers = {name: _contents(each) for name, each in description.containers.items() if not name.endswith(HELD_SUFFIX)}
        """Those that the service has declared."""
        self._by_name = by_name
        self._results = {tag: method.result for tag, method in description.methods.items()}
        secret_names = set[str]() if later is None else _secret_names_in(later)
        self._slots = [[*_slots_of(record, secret_names)] for record in description.records]
        self._record_readers: dict[int, Read] = {}
        if later is not None:
            self._mask_containers_and_results(later)

    def _mask_containers_and_results(self, later: Description) -> None:
        for name, contents in self.containers.items():
            if name in later.containers and SECRET in kinds_in(later.containers[name].state):
                self.containers[name] = contents._replace(value=_as_secret(contents.value))
        secret_results = {method.name for method in later.methods.values() if SECRET in kinds_in(method.result)}
        for tag, method in self.description.methods.items():
            if method.name in secret_results:
                self._results[tag] = _as_secret(method.result)

    def value(self, shape: Shape, encoded: bytes | Raw) -> Any:
        """One value of a type of the description."""
        return _checked(self._reader_of(shape), encoded)

    def items(self, container: str, part: bytes | Raw) -> Items:
        """The items in one part of a container's state."""
        sort, _, shape = self.containers[container]
        read = self._reader_of(shape)

        def read_items(stored: Any) -> Items:
            if sort is Sort.MAP:
                keys, values = [key for key, _ in stored], [value for _, value in stored]
            else:
                keys, values = None, [stored] if sort is Sort.CELL else _array(stored)
            return keys, values if read is _as_is else [*map(read, values)]

        return _checked(read_items, part)

    def arguments(self, tag: str, operation: bytes) -> dict[str, Any]:
        """The arguments of a call by name. `tag`: the method's key in the description."""
        call = self.description.methods[tag].call
        names, read = [slot.name for slot in self._slots[call.record]], self._reader_of(call)

        def read_arguments(stored: Any) -> dict[str, Any]:
            if len(stored) > len(names):
                raise ValueError("too many arguments")
            values = read(stored)
            return dict([*zip(names, values.values() if self._by_name else values, strict=True)][1:])  # the first is the tag

        return _checked(read_arguments, operation)

    def result(self, tag: str, encoded: bytes) -> Any:
        """The result of a call that has not failed."""
        return self.value(self._results[tag], encoded)

    def fields(self, record: Shape) -> dict[str, Shape]:
        """The types in the dict that a record becomes `by_name`. That includes the tag of a struct, and the extra fields of a model."""
        extra = {EXTRA_KEY: Shape(ANY)} if self.description.records[record.record].traits.get("extra") else {}
        return {slot.name: slot.shape for slot in self._slots[record.record]} | extra

    def _reader_of(self, shape: Shape) -> Read:
        """The function that takes a decoded value. It is `_as_is` for a type without records and secrets."""
        if shape.kind == SECRET:
            return _mask
        if shape.kind == RECORD:
            readers, index = self._record_readers, shape.record
            if index not in readers:
                readers[index] = lambda value: readers[index](value)  # for a record that holds itself
                readers[index] = self._record_reader(index)
            return readers[index]
        parts = [*map(self._reader_of, shape.parts)]
        if all(part is _as_is for part in parts):
            return _as_is
        if shape.kind in SEQUENCES:
            return lambda items: [*map(parts[0], _array(items))]
        if shape.kind in DICTS:
            return lambda items: _read_dict(items, *parts)
        if shape.kind == UNION:
            return self._union_reader(shape.parts, parts)
        return lambda items: [read(item) for read, item in zip(parts, _array(items), strict=True)]

    def _record_reader(self, index: int) -> Read:
        traits, by_name = self.description.records[index].traits, self._by_name
        is_positional, has_extra = bool(traits.get("array_like")), bool(traits.get("extra"))
        is_list = is_positional and not by_name
        keeps_gaps = bool(traits.get("omit_defaults")) and not by_name
        fills_gaps = (by_name or is_positional) and not keeps_gaps
        slots = [
            (each.name if by_name else each.key, each.key, self._reader_of(each.shape), _ABSENT if keeps_gaps else each.default)
            for each in self._slots[index]
        ]
        is_plain = not is_positional and not has_extra and all(name == key and read is _as_is for name, key, read, _ in slots)
        plain_keys = [key for _, key, _, _ in slots] if is_plain else None

        def read_record(value: Any) -> Any:
            if type(value) is dict and [*value] == plain_keys:
                return value
            if value is None:  # a default that does not fit its type
                return None
            stored, shown = dict(enumerate(_array(value))) if is_positional else value, {}
            for name, key, read, default in slots:
                if (found := stored.get(key, default)) is not _ABSENT:
                    shown[name] = read(found)
                elif fills_gaps:
                    shown[name] = None
            if has_extra:
                extra = stored.get(EXTRA_KEY, {})
                shown |= {EXTRA_KEY: extra} if by_name else extra
            return [*shown.values()] if is_list else shown

        return read_record

    def _union_reader(self, members: tuple[Shape, ...], readers: list[Read]) -> Read:
        """A union has one type of array and one of map at most, unless these are tagged structs or models."""
        read_scalar = _mask if _mask in readers else _as_is
        arrays = [index for index, each in enumerate(members) if each.kind in (*SEQUENCES, "tuple") or self._is_positional(each)]
        maps = [index for index, each in enumerate(members) if each.kind in (*DICTS, RECORD) and index not in arrays]

        def read_union(value: Any) -> Any:
            if not isinstance(value, dict | list | tuple):
                return read_scalar(value)
            fitting = maps if isinstance(value, dict) else arrays
            best = fitting[0] if len(fitting) == 1 else min(fitting, key=lambda index: self._misfit(members[index], value))
            return readers[best](value)

        return read_union

    def _is_positional(self, shape: Shape) -> bool:
        return shape.kind == RECORD and bool(self.description.records[shape.record].traits.get("array_like"))

    def _misfit(self, member: Shape, value: Any) -> tuple[bool, int]:
        """The record with the least misfit is the one that a replica would decode: see `models._build_member`."""
        slots, stored = self._slots[member.record], value if isinstance(value, dict) else dict(enumerate(value))
        tags = [slot for slot in slots if slot.shape.kind == ENUM and not slot.shape.name and slot.key in stored]
        has_other_tag = any(stored[slot.key] not in slot.shape.members.values() for slot in tags)
        return has_other_tag, len(stored.keys() ^ {slot.key for slot in slots})


def _secret_names_in(description: Description) -> set[str]:
    """The names of the fields and parameters that hold secrets themselves."""
    return {field.name for record in description.records for field in record.fields if SECRET in kinds_in(field.shape)}


def kinds_in(shape: Shape) -> set[str]:
    """The kinds of a type and its parts, without those in records."""
    return {shape.kind}.union(*map(kinds_in, shape.parts))


def sort_of(stored: Stored) -> Sort:
    """The form of a described container."""
    return _SORTS.get(stored.kind, Sort.OTHER)


def _contents(stored: Stored) -> Contents:
    sort = sort_of(stored)
    if sort is Sort.CELL:
        return Contents(sort, None, stored.state)
    item = stored.state.parts[0]
    return Contents(sort, *item.parts) if sort is Sort.MAP else Contents(sort, None, item)


def _slots_of(record: Record, secret_names: Collection[str]) -> Iterator[_Slot]:
    tag, is_positional = record.traits.get("tag"), record.traits.get("array_like")
    if tag is not None:
        name = str(record.traits["tag_field"])
        yield _Slot(name, 0 if is_positional else name, Shape(ENUM, members={repr(tag): tag}), tag)
    for field in record.fields:
        key = field.key + 1 if isinstance(field.key, int) and tag is not None else field.key
        yield _Slot(field.name, key, _as_secret(field.shape) if field.name in secret_names else field.shape, _default(field))


def _default(field: Field) -> Any:
    """A description lacks a default that may hold a secret, as a URL may."""
    if field.default:
        return decode_untyped(field.default)
    is_secret = all(kind.endswith(SECRET_ENDINGS) for kind in kinds_in(field.shape) - {UNION, NONE})
    return MASK if is_secret and field.if_absent is IfAbsent.DEFAULT else _ABSENT


def _as_secret(shape: Shape) -> Shape:
    if shape.kind in DICTS:
        return replace(shape, parts=(shape.parts[0], _as_secret(shape.parts[1])))
    return Shape(SECRET) if shape.kind == "str" else replace(shape, parts=tuple(map(_as_secret, shape.parts)))


def _as_is(value: Any) -> Any:
    return value


def _mask(value: Any) -> str | None:
    return None if value is None else MASK


def _array(value: Any) -> Any:
    """Text and dicts could be iterated too. Within the key of a dict, an array is a tuple."""
    if not isinstance(value, list | tuple):
        raise TypeError("no array")
    return value


def _read_dict(items: dict[Any, Any], read_key: Read, read_value: Read) -> dict[Any, Any]:
    if read_key is _as_is:
        return {key: read_value(value) for key, value in items.items()}
    return {hashable(read_key(key)): read_value(value) for key, value in items.items()}


def _checked[R](read: Callable[[Any], R], encoded: bytes | Raw) -> R:
    def run() -> R:
        return read(decode_untyped(encoded))

    try:
        try:
            return run()
        except RecursionError:
            return on_own_stack(run)
    except (TypeError, ValueError, LookupError, AttributeError, RecursionError) as error:  # their texts may quote a secret
        raise msgspec.DecodeError(f"a stored value does not fit its description ({type(error).__name__})") from None
