"""The containers in a backup, part by part, with the description that reads them."""

import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import redirect_stdout
from functools import reduce
from itertools import batched
from operator import or_
from pathlib import Path
from typing import NamedTuple

import msgspec

from stretto.core.errors import ConfigurationError
from stretto.core.node import Message
from stretto.core.state_machine import encode
from stretto.core.timers import HELD_SUFFIX
from stretto.replication.messages import Request, StoredChunk
from stretto.replication.records import RECORDS
from stretto.replication.rsm.checkpoint import Assembly, Head, Heads
from stretto.services.containers import Cell
from stretto.services.edits import layout as layouts
from stretto.services.edits.description import Description, decode_description
from stretto.services.edits.losses import decode_chunk
from stretto.services.undo_log import Container
from stretto.storage.backup import check, read_records
lazy from stretto.catalog import service, service_class
lazy from stretto.maintenance.restore import count_calls
lazy from stretto.services.definition import Service
lazy from stretto.services.edits.describing import describe_containers
lazy from stretto.testing.backups import LoadedBackup

_ITEMS_IN_PART = 1_000

_decode_items = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


class Part(NamedTuple):
    """An encoded part of a container's state. `done`: the share of the backup that has been read with it, roughly."""

    container: str
    encoded: bytes | msgspec.Raw
    done: float


class BackupItems:
    """A backup that has been checked. All methods raise ConfigurationError.

    A checkpoint with a description is streamed. Only the service's code can read any other, or apply the entries that a rescued file has
    after its checkpoint. That loads the whole state, with the checks for losses.
    """

    def __init__(self, file: Path) -> None:
        self.file = file
        self.header = check(file)
        self.has_entries = False
        """Whether entries follow the last checkpoint."""
        self._description: Description | None = None
        self._checkpoint = range(0)  # the indices of its records
        heads, first, layout = Heads(), 0, b""
        for index, record in enumerate(self._records()):
            if isinstance(record, Request):
                self.has_entries = True
            elif isinstance(record, StoredChunk):
                if not record.cursor:
                    first, layout = index, record.layout
                if (head := heads.add(record)) and record.following is None:
                    self._description, self._checkpoint = stored_description(head, layout), range(first, index + 1)
                    self.has_entries = record.position != self.header.position

    def _records(self) -> Iterator[Message]:
        return read_records(self.file, reduce(or_, RECORDS), self.header)

    @property
    def is_streamed(self) -> bool:
        """Whether it is read without the service's code."""
        return self._description is not None and not self.has_entries

    def executed_calls(self) -> int:
        """The number of calls that `open` executes again, since they have no effect."""
        return count_calls(self._records()) if self.has_entries else 0

    def open(self) -> tuple[Description, Iterator[Part]]:
        """The parts of the declared containers, which come in the order of their names."""
        if self._description is not None and self.is_streamed:
            return self._description, self._stored_parts(self._description)
        name = self.header.service
        with redirect_stdout(sys.stderr):  # the service may print
            try:
                service(name)  # reports a class that cannot be replicated
            except ConfigurationError as error:
                why = "has entries after its checkpoint" if self.has_entries else "has no description that fits its data"
                raise ConfigurationError(f"needs the service's code, since it {why}: {error.reason}", file=self.file) from None
            if not issubclass(found := service_class(name), Service):
                raise ConfigurationError(f"is a backup of {name}, a plain state machine, which has no containers to show", file=self.file)
            containers = LoadedBackup(self.file, found).containers()
            return describe_containers(containers), _loaded_parts(containers)

    def _stored_parts(self, description: Description) -> Iterator[Part]:
        assembly = Assembly()
        for index, record in enumerate(self._records()):  # to the end, where the digest is checked
            if index in self._checkpoint and isinstance(record, StoredChunk) and (segment := assembly.add(record.data, record.following)):
                done = (index - self._checkpoint.start) / len(self._checkpoint)
                for name, part in parts_in(segment.machine):
                    small = [part] if description.containers[name].kind == Cell.__name__ else _small_parts(_decode_items(part))
                    yield from (Part(name, each, done) for each in small)


def _loaded_parts(containers: Mapping[str, Container]) -> Iterator[Part]:
    for index, (name, container) in enumerate(containers.items()):
        small = [encode(container.state())] if isinstance(container, Cell) else _small_parts(container.state())
        yield from (Part(name, each, index / len(containers)) for each in small)


def _small_parts(items: Iterable[object]) -> Iterator[bytes]:
    """A chunk of small items takes fifty times its size once it is decoded and converted."""
    return map(encode, batched(items, _ITEMS_IN_PART, strict=False))


def parts_in(machine: bytes) -> list[tuple[str, msgspec.Raw]]:
    """The parts of the declared containers in a segment of a service's checkpoint, with their names. Raises msgspec.DecodeError."""
    return [(name, part) for name, part in decode_chunk(machine)[1] if not name.endswith(HELD_SUFFIX)] if machine else []


def stored_description(head: Head, layout: bytes) -> Description | None:
    """The description that reads a checkpoint, if it has one.

    The head describes the active code, but other code may have encoded the values, as in a rewind. Read by the wrong types, a renamed
    field would show its default. So the `layout`, which is the writer's, must have the same containers and fields.
    """
    try:
        description = decode_description(head.configuration.description)
        written = msgspec.msgpack.decode(layout, type=layouts.Layout) if layout else None
    except msgspec.DecodeError:  # there is none, or it is a later release's
        return None
    if written is None:
        return description
    is_alike = written.containers.keys() == description.containers.keys() and _written_fields(written) == _described_fields(description)
    return description if is_alike else None


def _written_fields(layout: layouts.Layout) -> list[list[str]]:
    """The fields of each record: their keys, or their names in order if they are stored by position. A layout has no opaque fields."""
    return sorted(
        [field.name for field in record.fields.values()] if record.is_positional else sorted(map(str, record.fields))
        for record in layout.shapes
        if isinstance(record, layouts.Record) and record.fields
    )


def _described_fields(description: Description) -> list[list[str]]:
    stored = description.records_in(*(each.state for each in description.containers.values()))
    return sorted(
        [field.name for field in record.fields] if record.traits.get("array_like") else sorted(map(str, record.by_key()))
        for record in (description.records[index] for index in stored)
        if record.fields and not record.traits.get("opaque")
    )
