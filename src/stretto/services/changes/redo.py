"""The `Redo` of a service; see `stretto.core.redo`. **Changes are stored, so their format never changes.**

The changes of an entry are a MessagePack array, in the order of its calls. Keys and values have the encoding that a checkpoint holds.

    Map, SortedMap, Timers    [name, key, value], or [name, key] for a removal; one for each key and call
    SortedSet                 [name, member, nil], or [name, member]
    Cell                      [name, nil, value]
    List                      [name, [start, stop], items], as in `list[start:stop] = items`

Applying them writes the same undo steps as a method would. So rollbacks, checkpoints and the write digest need not tell the two apart.
"""

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Annotated, Any

import msgspec
from msgspec import Raw

from stretto.core.cluster_version import Since
from stretto.core.state_machine import Undo, encode
from stretto.services.changes.write_digest import ServiceDigester
from stretto.services.containers import Cell, List, Map, SortedSet, _insert_item, _overwrite, _remove, _remove_item, _set_item
from stretto.services.deep_stack import on_own_stack
from stretto.services.normalization import Normalizer
from stretto.services.state.sharded_dict import LARGE, PartedDict
from stretto.services.timers.container import Timers
from stretto.services.undo_log import Container, Journal, insert, roll_back
from stretto.services.values import ValueType
from stretto.services.values.dates import for_stored_values
from stretto.services.values.mutable import MutableType

_ABSENT = Raw()


class Change(msgspec.Struct, array_like=True, gc=False):
    """One change of a container, with its parts still encoded."""

    name: str
    key: Raw
    value: Raw = _ABSENT
    """Empty for a removal."""


type Load = Callable[[Raw], Any]
type Apply = Callable[[Journal, Raw, Raw], None]

decode_changes = msgspec.msgpack.Decoder(list[Change]).decode
_decode_span = msgspec.msgpack.Decoder(tuple[Annotated[int, msgspec.Meta(ge=0)], int]).decode
_decode_items = msgspec.msgpack.Decoder(list[Raw]).decode
_decode_nil = msgspec.msgpack.Decoder(None).decode


class ServiceRedo:
    """`containers`: those of the service's `version`, by name."""

    def __init__(self, version: int, containers: Mapping[str, Container], cluster_version: int) -> None:
        self._version = version
        self._containers = containers
        self._cluster_version = cluster_version
        self.changes_of = ServiceDigester(containers).changes_of_last

    def applier(self, verbatim: Collection[str], *, normalizes: bool) -> Callable[[bytes], Undo]:
        if self._cluster_version < Since.FULL_SCHEMA:  # its values may not be normalized, as for a checkpoint
            verbatim = ()
        appliers = {
            name: self._applier_of(container, is_verbatim=name in verbatim, normalizes=normalizes)
            for name, container in self._containers.items()
            if isinstance(container, Map | SortedSet | List | Cell)
        }
        return partial(_apply_at_any_depth, appliers, self._cluster_version)

    def _applier_of(self, container: Any, *, is_verbatim: bool, normalizes: bool) -> Apply:
        if isinstance(container, SortedSet):
            return partial(_apply_to_key, container, container._type.decode, _decode_nil, False)
        value_type = container._value_type if isinstance(container, Map) else container._type
        load = _loader(value_type, is_verbatim=is_verbatim)
        if normalizes and (normalizer := Normalizer(container, self._cluster_version, defaults_only=True)).is_needed:
            load = partial(_chained, load, normalizer.function_for(value_type))
        if isinstance(container, Map):
            return partial(_apply_to_key, container, container._key_type.decode, load, isinstance(container, Timers))
        return partial(_apply_to_list if isinstance(container, List) else _apply_to_cell, container, load)

    def as_chunk(self, changes: bytes) -> bytes:
        parts: list[tuple[str, Any]] = []
        for change in _at_any_depth(decode_changes, changes):
            if not change.value:
                continue
            container = self._containers.get(change.name)
            if isinstance(container, Map):
                parts.append((change.name, [(change.key, change.value)]))
            else:
                parts.append((change.name, [change.key] if isinstance(container, SortedSet) else change.value))
        return encode((self._version, parts))


def _loader(value_type: ValueType, *, is_verbatim: bool) -> Load:
    """A `Raw` is copied, since it would keep all changes of its entry alive."""
    if not isinstance(value_type, MutableType):
        return value_type.decode
    return Raw.copy if is_verbatim else partial(_chained, value_type.decode, value_type.restored)


def _chained(first: Load, second: Callable[[Any], Any], value: Raw) -> Any:
    return second(first(value))


def _at_any_depth[R](function: Callable[..., R], *arguments: Any) -> R:
    try:
        return function(*arguments)
    except RecursionError:
        return on_own_stack(function, *arguments)


def _apply_at_any_depth(appliers: Mapping[str, Apply], cluster_version: int, changes: bytes) -> Undo:
    return for_stored_values(cluster_version).run(_at_any_depth, _apply, appliers, changes)


def _apply(appliers: Mapping[str, Apply], changes: bytes) -> Undo:
    journal: Journal = []
    try:
        for change in decode_changes(changes):
            if (apply := appliers.get(change.name)) is None:
                raise msgspec.DecodeError(f"a logged call has changed the container {change.name!r}, which this code lacks")
            try:
                apply(journal, change.key, change.value)
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                raise msgspec.ValidationError(f"container {change.name!r}: {error}") from error
    except BaseException:
        roll_back(reversed(journal))
        raise
    journal.reverse()
    return journal


def _apply_to_key(container: Any, decode_key: Load, load: Load, has_index: bool, journal: Journal, encoded: Raw, value: Raw) -> None:
    """With `has_index`, the container has an index of its values, which the undo of an overwrite would miss."""
    key, items = decode_key(encoded), container._items
    if key in items:
        if value and not has_index:
            journal.append((_overwrite, container, key, items[key]))
            items[key] = load(value)
            return
        journal.append((insert, container, key, items[key]))
        container._remove(key)
    if value:
        loaded = load(value)
        journal.append((_remove, container, key))
        if type(items) is dict and len(items) >= LARGE:
            container._items = PartedDict(items)
        container._insert(key, loaded)


def _apply_to_cell(container: Any, load: Load, journal: Journal, key: Raw, value: Raw) -> None:
    _decode_nil(key)  # or the container was of another kind
    journal.append((setattr, container, "_value", container._value))
    container._value = load(value)


def _apply_to_list(container: Any, load: Load, journal: Journal, span: Raw, values: Raw) -> None:
    (start, stop), new, items = _decode_span(span), [*map(load, _decode_items(values))], container._items
    if not start <= stop <= len(items):
        raise msgspec.DecodeError(f"a change of the items {start} to {stop} does not fit a list of {len(items)}")
    if stop - start == len(new) == 1:
        journal.append((_set_item, container, start, items[start]))
        items[start] = new[0]
        return
    if stop - start == len(items) > 1:
        journal.append((List.restore, container, items))
        items = container._items = []
    else:
        for index in reversed(range(start, stop)):
            journal.append((_insert_item, container, index, items[index], len(items)))
            del items[index]
    for index, item in enumerate(new, start):
        journal.append((_remove_item, container, -1 if index == len(items) else index, len(items)))
        items.insert(index, item)
