"""Finds the containers whose types an edit has changed, from the descriptions before and after it."""

from typing import Any

import msgspec
from msgspec.structs import replace

from stretto.services.edits.description import RECORD, Description, Shape, decode_description


def edited_containers(before: bytes, after: bytes) -> list[str]:
    """The containers that are new, or have any other type, trait or default; none if a description cannot be read."""
    try:
        old, new = decode_description(before), decode_description(after)
        return [name for name in new.containers if name not in old.containers or _declaration(old, name) != _declaration(new, name)]
    except msgspec.DecodeError, UnicodeDecodeError, IndexError, RecursionError:
        return []


def _declaration(description: Description, name: str) -> Any:
    """A container's type with its records. Their indices depend on the other containers, so they are counted anew."""
    stored, indices, records = description.containers[name], list[int](), []
    state = _renumbered(stored.state, indices)
    for index in indices:  # the fields may add further ones
        record = description.records[index]
        records.append(replace(record, fields=[replace(field, shape=_renumbered(field.shape, indices)) for field in record.fields]))
    return stored.kind, state, records


def _renumbered(shape: Shape, indices: list[int]) -> Shape:
    """The shape with each record's position in `indices`, which gains those that it lacks."""
    if shape.kind != RECORD:
        return replace(shape, parts=tuple(_renumbered(part, indices) for part in shape.parts))
    if shape.record not in indices:
        indices.append(shape.record)
    return replace(shape, record=indices.index(shape.record))
