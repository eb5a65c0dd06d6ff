"""Which values a replicated state may hold.

Undo cannot revert a change that a mutable value makes in place. A value whose order depends on its history or on the hash seed of the
process (a set) would differ between replicas. So every container declares a type that is immutable at every depth. It keeps each value
exactly as a restored snapshot would contain it, so that equal states give equal bytes.
"""

from __future__ import annotations

import dataclasses
import warnings
from collections.abc import Iterator
from datetime import datetime
from itertools import repeat
from typing import Any, get_origin

import msgspec
from msgspec import inspect

from stretto.core.state_machine import encode
from stretto.services.interruption import keep_whole
from stretto.services.undo_log import Container

keep_whole(__name__)

_ATOMS = (
    inspect.NoneType,
    inspect.BoolType,
    inspect.IntType,
    inspect.FloatType,
    inspect.StrType,
    inspect.BytesType,
    inspect.EnumType,
    inspect.LiteralType,
    inspect.UUIDType,
    inspect.DecimalType,
    inspect.DateTimeType,
    inspect.DateType,
    inspect.TimeType,
    inspect.TimeDeltaType,
)
_KEY_ATOMS = (inspect.BoolType, inspect.IntType, inspect.StrType, inspect.BytesType)
_UNORDERED = (inspect.SetType, inspect.FrozenSetType)
_UNKNOWN = (inspect.AnyType, inspect.CustomType, inspect.RawType, inspect.ExtType)
_EXACT = (bytes, bool, float)
_LEAST = {inspect.BoolType: False, inspect.IntType: 0, inspect.StrType: "", inspect.BytesType: b""}
_PLAIN = frozenset((bool, int, str, bytes))
_SCALARS = _PLAIN | {float, type(None)}
_MOST_PARTS = 8
_encode_as_is = msgspec.msgpack.Encoder().encode


class _NeverExact:
    """A type without instances."""


def type_name(declared: Any) -> str:
    """A type as it is written in source code."""
    return declared.__name__ if isinstance(declared, type) else str(declared).replace("stretto.services.containers.", "")


class ValueType:
    """The declared type of values in a state.

    `exact` is a class whose instances need no check, so that the common case costs one comparison; all other values go through `accept`.
    `decode` decodes a value. `check_bound`: see there; only for keys.

    Raises TypeError, with a text that begins with `where`, if the type is not immutable or, with `key`, not ordered.
    """

    __slots__ = ("_example", "_ordered", "_role", "_where", "declared", "decode", "exact")

    def __init__(self, declared: Any, where: str, role: str, *, key: bool = False) -> None:
        self.declared = declared
        self._where = where
        self._role = role
        self.exact: type = declared if declared in _EXACT else _NeverExact
        info = _describe(declared, where)
        self._ordered: set[Any] = set()  # classes of bounds, and of their parts, that have passed `check_bound`
        if key:
            _check_ordered(info, declared, where)
            self._example = _example(info)
        for part in _parts(info):
            if _is_mutable(part):
                raise TypeError(f"{where}: {type_name(declared)} can change in place, which cannot be undone; {_immutable(part)}")
        check_replicable(declared, where)
        self.decode = msgspec.msgpack.Decoder(declared).decode

    def accept(self, value: Any) -> Any:
        """Return the value as it is kept. Raises TypeError if it is not of the declared type."""
        if type(value) is self.exact:
            return value
        reason = ""
        try:
            kept = self.decode(encode(value))
            if kept == value:
                return kept
        except msgspec.ValidationError:
            pass
        except (TypeError, ValueError, OverflowError) as error:
            reason = f" ({error})"
        raise TypeError(f"{self._where}: {self._role} must be {type_name(self.declared)}, not {type(value).__name__}{reason}")

    def check_bound(self, bound: Any) -> None:
        """Raise TypeError unless `bound` has a place in the order of all keys of this type. It need not be a valid key itself.

        A search compares a bound with only some keys, and which ones depends on the history of the container. Without this check, only some
        replicas would notice a bad bound.
        """
        kind = (tuple, *map(type, bound)) if type(bound) is tuple else type(bound)
        if kind not in self._ordered:
            if not _is_comparable(bound, self._example):
                raise TypeError(f"{self._where}: {bound!r} cannot be compared with keys, which are {type_name(self.declared)}")
            if kind in _PLAIN or (type(bound) is tuple and len(bound) <= _MOST_PARTS and _PLAIN.issuperset(map(type, bound))):
                self._ordered.add(kind)


def _example(info: inspect.Type) -> Any:
    """Return an example key of this type. For a tuple of any length, the example is endless, so it fits a bound of any length."""
    if isinstance(info, inspect.Metadata):
        return _example(info.type)
    if isinstance(info, inspect.TupleType):
        return tuple(map(_example, info.item_types))
    return repeat(_example(info.item_type)) if isinstance(info, inspect.VarTupleType) else _LEAST[type(info)]


def _is_comparable(bound: Any, example: Any) -> bool:
    if isinstance(example, tuple | repeat):
        return isinstance(bound, tuple) and all(map(_is_comparable, bound, example))
    try:
        return bool(bound < example or bound >= example)  # NaN is neither
    except TypeError:
        return False


def check_replicable(declared: Any, where: str) -> None:
    """Raise TypeError, with a text that begins with `where`, if values of this type could differ between replicas or cannot be encoded."""
    for part in _parts(_describe(declared, where)):
        if isinstance(part, _UNORDERED):
            raise TypeError(f"{where}: {type_name(declared)} has no order that is the same on all replicas; use a sorted tuple or list")
        if isinstance(part, _UNKNOWN):
            raise TypeError(f"{where}: {type_name(declared)} {_encodable(part)}")
        if isinstance(part, inspect.StructType) and _options(part).omit_defaults:
            # msgspec omits a value that is the default by identity, and containers keep floats and bytes as the objects that they get.
            for field in part.fields:
                if type(field.default) is float or (type(field.default) is bytes and field.default):
                    reason = "its encoding may differ on a replica that has restarted; use no omit_defaults"
                    warnings.warn(f"{part.cls.__name__}.{field.name} has a default that may be omitted, so {reason}", stacklevel=1)
        if isinstance(part, inspect.StructType) and _has_movable_fields(part):
            reason = "a subclass's own fields would arrive in the places of these; use only one of the two options"
            warnings.warn(f"{part.cls.__name__} is array_like and has kw_only fields, so {reason}", stacklevel=1)


def _has_movable_fields(struct: inspect.StructType) -> bool:
    """Whether a Struct is encoded by position and has keyword-only fields, which msgspec puts behind a subclass's positional ones."""
    return struct.array_like and len((get_origin(struct.cls) or struct.cls).__match_args__) < len(struct.fields)


def _options(struct: inspect.StructType) -> msgspec.structs.StructConfig:
    """The options of a Struct. A generic one with arguments, such as `Pair[int]`, does not show them itself."""
    return (get_origin(struct.cls) or struct.cls).__struct_config__


def _immutable(mutable: inspect.Type) -> str:
    """What to write instead of a type whose values can change."""
    if isinstance(mutable, inspect.StructType):
        return f"write class {mutable.cls.__name__}(msgspec.Struct, frozen=True)"
    if isinstance(mutable, inspect.DataclassType):
        return f"that is so of each dataclass; write class {mutable.cls.__name__}(msgspec.Struct, frozen=True)"
    return "use a tuple, such as tuple[int, ...], or a key of the container for each part, as in SortedMap[tuple[str, int], str]"


def _encodable(unknown: inspect.Type) -> str:
    """What is wrong with a type that has no encoding, and what to write instead."""
    kind = unknown.cls if isinstance(unknown, inspect.CustomType) else None
    kind = get_origin(kind) or kind
    if isinstance(kind, type) and issubclass(kind, Container):
        instead = "instead of nesting them, use tuples as keys: SortedMap[tuple[str, int], str]()"
        return f"is a container, and only an attribute of a service can be one; {instead}"
    if kind is None or kind is object:
        return "does not define how it is encoded; name the types that it stands for or contains, as in int | str or list[int]"
    return f"does not define how it is encoded; make it a struct: class {kind.__name__}(msgspec.Struct, frozen=True)"


def has_other_keys(declared: Any) -> bool:
    """Whether values of this type may hold dicts with keys that are no text, which need `encode_any`."""
    kinds = (part.key_type for part in _parts(inspect.type_info(declared)) if isinstance(part, inspect.DictType))
    return not all(isinstance(kind, inspect.StrType) for kind in kinds)


def has_fields(declared: Any) -> bool:
    """Whether values of this type may hold structs or the like, whose decoding ignores unknown fields."""
    return any(hasattr(part, "fields") for part in _parts(inspect.type_info(declared)))


def lost_fields(sent: Any, arrived: Any) -> Iterator[Any]:
    """Yield the keys, at any depth, that the plain data `sent` has and `arrived` lacks."""
    if isinstance(sent, list) and isinstance(arrived, list):
        sent, arrived = dict(enumerate(sent)), dict(enumerate(arrived))
    if isinstance(sent, dict) and isinstance(arrived, dict):
        for key, value in sent.items():
            yield from lost_fields(value, arrived[key]) if key in arrived else [key]


def has_dataclasses(declared: Any) -> bool:
    """Whether values of this type may hold dataclasses."""
    return any(isinstance(part, inspect.DataclassType) for part in _parts(inspect.type_info(declared)))


def fill_dataclasses(value: Any) -> None:
    """Copy into each dataclass in `value` the fields that only its class has.

    The default of a field with `init=False` stays on the class, and msgspec encodes only what the instance has.
    """
    if type(value) in _SCALARS:
        return
    if isinstance(value, dict):
        value = value.values()
    elif isinstance(value, msgspec.Struct):
        value = msgspec.structs.astuple(value)
    elif hasattr(type(value), "__dataclass_fields__"):
        fields = {field.name: getattr(value, field.name) for field in dataclasses.fields(value) if hasattr(value, field.name)}
        if hasattr(value, "__dict__"):
            vars(value).update({name: held for name, held in fields.items() if getattr(type(value), name, None) is held})
        value = fields.values()
    elif not isinstance(value, list | tuple | set | frozenset):
        return
    for part in value:
        if type(part) not in _SCALARS:
            fill_dataclasses(part)


def encode_any(value: Any) -> bytes:
    """As `encode`, also for dicts with keys that are no text: these are in the order of the encoded keys."""
    return _encode_as_is(_sorted(msgspec.to_builtins(value, builtin_types=(bytes, bytearray, memoryview, datetime))))


def encode_any_result(value: Any) -> bytes:
    """As `encode` where that works, since replicas of all releases must give the same result. Else as `encode_any`, without bytearrays."""
    try:
        return encode(value)
    except TypeError:
        return _encode_as_is(_sorted(msgspec.to_builtins(value, builtin_types=(bytes, datetime))))


def _sorted(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _sorted(value[key]) for key in sorted(value, key=_encode_as_is)}
    return [*map(_sorted, value)] if isinstance(value, list | tuple) else value


def _describe(declared: Any, where: str) -> inspect.Type:
    try:
        return inspect.type_info(declared)
    except TypeError as error:
        raise TypeError(f"{where}: {error}") from None


def _check_ordered(info: inspect.Type, declared: Any, where: str) -> None:
    for part in _parts(info):
        if not isinstance(part, (*_KEY_ATOMS, inspect.TupleType, inspect.VarTupleType)):
            raise TypeError(f"{where}: {type_name(declared)} is no key; a key is bytes, str, int, bool, or a tuple of these")


def _is_mutable(info: inspect.Type) -> bool:
    if isinstance(info, inspect.StructType):
        return not _options(info).frozen
    composites = (inspect.UnionType, inspect.TupleType, inspect.VarTupleType, inspect.NamedTupleType)
    return not isinstance(info, (*_ATOMS, *composites, *_UNORDERED, *_UNKNOWN))


def _parts(info: inspect.Type) -> Iterator[inspect.Type]:
    """The type and all types that it is composed of, each struct once."""
    seen: set[Any] = set()
    waiting: list[Any] = [info]
    while waiting:
        part = waiting.pop()
        if isinstance(part, inspect.Metadata):
            waiting.append(part.type)
            continue
        if hasattr(part, "fields"):
            if part.cls in seen:
                continue
            seen.add(part.cls)
            waiting += [field.type for field in part.fields]
        elif isinstance(part, inspect.TupleType):
            waiting += part.item_types
        elif isinstance(part, inspect.UnionType):
            waiting += part.types
        elif isinstance(part, inspect.DictType):
            waiting += [part.key_type, part.value_type]
        elif isinstance(part, inspect.CollectionType):
            waiting.append(part.item_type)
        yield part
