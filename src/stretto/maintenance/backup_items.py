"""The containers in a backup, part by part, with the description that reads them."""

import sys
from collections.abc import Iterator, Mapping
from contextlib import redirect_stdout
from functools import reduce
from itertools import batched, islice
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

_ITEMS_IN_PART = 2_000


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
        self._file = file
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
        return read_records(self._file, reduce(or_, RECORDS), self.header)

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
            return self._description, self._stored_parts()
        name = self.header.service
        with redirect_stdout(sys.stderr):  # the service may print
            service(name)  # reports a class that cannot be replicated
            if not issubclass(found := service_class(name), Service):
                raise ConfigurationError(f"is a backup of {name}, a plain state machine, which has no containers to show", file=self._file)
            containers = LoadedBackup(self._file, found).containers()
            return describe_containers(containers), _loaded_parts(containers)

    def _stored_parts(self) -> Iterator[Part]:
        assembly = Assembly()
        for index, record in enumerate(islice(self._records(), self._checkpoint.start, None), 1):  # the end checks the digest
            if index > len(self._checkpoint) or not isinstance(record, StoredChunk):
                continue
            if segment := assembly.add(record.data, record.following):
                yield from (Part(name, part, index / len(self._checkpoint)) for name, part in parts_in(segment.machine))


def _loaded_parts(containers: Mapping[str, Container]) -> Iterator[Part]:
    for index, (name, container) in enumerate(containers.items()):
        state = container.state()
        for part in [state] if isinstance(container, Cell) else batched(state, _ITEMS_IN_PART, strict=False):
            yield Part(name, encode(part), index / len(containers))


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
