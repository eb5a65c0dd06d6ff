"""Finds attributes of a service that can hold state outside its containers. Such state is neither undone nor stored.

Values are classified by `type`, since `isinstance` would evaluate a lazy proxy.
"""

import dataclasses
import decimal
import pickle
from collections.abc import Callable, Iterator, MutableMapping, MutableSequence, MutableSet
from io import IOBase
from random import Random
from types import ModuleType, SimpleNamespace
from typing import Any

import msgspec

from stretto.services.undo_log import Container

_COLLECTIONS = (MutableMapping, MutableSequence, MutableSet)

_MAX_DEPTH = 5
"""How many levels of tuples and frozen records are searched."""

_MAX_ITEMS = 100
"""How many items of a tuple are searched. A large table must not delay a replica."""

_MAX_FINGERPRINT_BYTES = 65_536
"""A larger object has no fingerprint, since a replica computes them for each status report."""


def plain_attributes(service: Any) -> dict[str, Any]:
    """The attributes of a service and its classes, without containers and special names."""
    found = {name: value for owner in (*reversed(type(service).__mro__), service) for name, value in vars(owner).items()}
    return {name: value for name, value in found.items() if not name.startswith("__") and not issubclass(type(value), Container)}


def mutable_attributes(service: Any) -> list[str]:
    """The attributes, as `Class.name`, that cannot be watched for changes, and whose types suggest state.

    Lists, dicts and sets in the class body count as constant tables.
    """
    return [
        f"{type(service).__name__}.{name}"
        for name, value in plain_attributes(service).items()
        if is_mutable(value, count_collections=name in vars(service)) and fingerprint(value) is None
    ]


def fingerprint(value: Any) -> bytes | None:
    """Bytes that change when an object's data does; None if it is large or cannot be pickled."""
    buffer = _BoundedBuffer()
    try:
        _DataPickler(buffer).dump(value)
    except MemoryError:  # says nothing about the object
        raise
    except Exception:
        return None
    return bytes(buffer)


def is_data(value: Any) -> bool:
    """Whether a value may hold a service's data: it is no code, no object of Stretto and no proxy, which pickling would evaluate."""
    kind = type(value)
    if kind is decimal.Context:  # rounding sets its flags
        return False
    if _is_reference(value) or issubclass(kind, ModuleType) or str(kind.__module__).startswith("stretto."):
        return False
    return not any("__class__" in vars(base) for base in kind.__mro__[:-1])


class _BoundedBuffer(bytearray):
    def write(self, data: Any) -> None:
        if len(self) + len(data) > _MAX_FINGERPRINT_BYTES:
            raise OverflowError
        self.extend(data)


class _DataPickler(pickle.Pickler):
    """Writes an empty text in place of everything that is no data."""

    def __init__(self, buffer: _BoundedBuffer) -> None:
        super().__init__(buffer)
        self._reducers: dict[type, Callable[[Any], Any]] = {}

    def reducer_override(self, value: Any) -> Any:
        if value is str:
            return NotImplemented
        if type(value) not in self._reducers:
            self._reducers[type(value)] = _reducer_for(value)
        return self._reducers[type(value)](value)


def _reducer_for(example: Any) -> Callable[[Any], Any]:
    """The `reducer_override` for all objects of one class."""
    kind: Any = type(example)
    if issubclass(kind, Iterator):  # whether one can be pickled depends on the version of Python
        raise pickle.PicklingError
    if not is_data(example):
        return lambda value: (str, ())
    if "__dataclass_params__" in vars(kind) and kind.__dataclass_params__.frozen:  # leave out its cached properties
        names = [field.name for field in dataclasses.fields(kind)]
        return lambda value: (str, (), [getattr(value, name, None) for name in names])
    return lambda value: NotImplemented


def is_mutable(value: Any, *, count_collections: bool = True, depth: int = 0) -> bool:
    """Whether a value is or contains an unfrozen record, a collection, an iterator or a random number generator."""
    kind = type(value)
    if issubclass(kind, _COLLECTIONS):
        return count_collections
    if issubclass(kind, Iterator | Random):
        return not issubclass(kind, IOBase)
    is_frozen, fields = _as_record(value)
    data = [field for field in fields if not _is_reference(field)]
    if not is_frozen:
        return bool(data) or not fields
    return depth < _MAX_DEPTH and any(is_mutable(field, count_collections=count_collections, depth=depth + 1) for field in data)


def _is_reference(value: Any) -> bool:
    """Whether a value is a container, a service or a function. A record of only these is a helper without state of its own."""
    return callable(value) or issubclass(type(value), Container) or hasattr(type(value), "__stretto_methods__")


def _as_record(value: Any) -> tuple[bool, list[Any]]:
    """Whether a record is frozen, and the values of its fields. Any other object counts as frozen and empty."""
    kind: Any = type(value)
    if issubclass(kind, tuple):
        return True, list(value[:_MAX_ITEMS])
    if issubclass(kind, SimpleNamespace):
        return False, list(vars(value).values())
    if issubclass(kind, msgspec.Struct):
        is_frozen, names = kind.__struct_config__.frozen, list(kind.__struct_fields__)
    elif hasattr(kind, "__dataclass_params__"):
        is_frozen, names = kind.__dataclass_params__.frozen, [field.name for field in dataclasses.fields(kind)]
    elif hasattr(kind, "__pydantic_validator__"):
        is_frozen, names = kind.model_config.get("frozen", False), list(vars(value))
    else:
        return True, []
    return is_frozen or not names, [getattr(value, name, None) for name in names]
