"""Reads a backup for a restore, and checks that the installed code can take it."""

import time
from collections.abc import Callable, Iterable
from functools import lru_cache, reduce
from hashlib import blake2b
from operator import or_
from pathlib import Path
from typing import Any

import msgspec

from stretto.catalog import protocol_of_data, service_class, user_code
from stretto.core.config import ClusterConfig
from stretto.core.errors import ConfigurationError
from stretto.core.node import Message
from stretto.core.protocol import Backup
from stretto.core.state_machine import name_in
from stretto.core.user_code import LossyEdit
from stretto.maintenance.history import is_call
from stretto.moved import names_of
from stretto.replication.edits.stored_code import stored_code_in
from stretto.replication.messages import CONFIGURATION, OPEN_SESSION, Request, StoredChunk
from stretto.replication.records import RolledBack, effect_in
from stretto.replication.rsm.checkpoint import Assembly
from stretto.replication.rsm.config_entries import configuration_in
from stretto.replication.rsm.layout_check import refusing_losses
from stretto.runtime.server.defect_gate import objection_to_restore
from stretto.runtime.server.lifecycle import logger
from stretto.services.calls.versions import is_probe
from stretto.services.codec import ServiceCodec
from stretto.services.definition import Service
from stretto.storage.backup import check, read_records


def backup_reader(config: ClusterConfig, file: Path) -> Callable[[], Backup]:
    """Return a lazy `backup_for`: it reads the file at its first call, and again only if the file has changed."""
    checked = lru_cache(1)(lambda version: backup_for(config, file, logger.warning))

    def read() -> Backup:
        try:
            found = file.stat()
        except OSError as error:
            raise ConfigurationError(f"cannot be read: {error.strerror}", file=file) from None
        return checked((found.st_ino, found.st_size, found.st_mtime_ns))

    return read


def backup_for(config: ClusterConfig, file: Path, warn: Callable[[str], None] = lambda text: None) -> Backup:
    """Read a backup, and check that this configuration can restore it. Raises ConfigurationError.

    `warn` gets each warning about the restore, and so does the operator in the backup's description.
    """
    header = check(file)
    if header.service not in names_of(config.service):
        raise ConfigurationError(f"is a backup of {header.service}, and this cluster's service is {config.service}", file=file)
    types: Any = reduce(or_, protocol_of_data(header.protocol[:16]).record_types)
    name = blake2b(msgspec.json.encode(header), digest_size=16).digest()
    written = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(header.written_s))
    description = f"the backup of {header.cluster!r} at position {header.position:,}, written {written}"
    if lacking := _lacking_methods(config.service, read_records(file, types)):
        description += (
            f", but without its calls of {', '.join(lacking)}, which this code cannot execute: restore with the code that made it"
        )
    code = user_code(config.service)
    if code is not None and not code.accepts_edit and (converting := stored_code_in(read_records(file, types), code).converting):
        raise ConfigurationError(f"has a conversion by code {converting}, but not its checkpoint; restore it with that code", file=file)
    try:
        calls = count_calls(refusing_losses(code, read_records(file, types)))
        if code is not None:
            code.check_upgrade(_stored_version(read_records(file, types)))
    except LossyEdit as error:
        raise ConfigurationError(str(error), file=file) from None
    if code is not None and code.defects() and (objection := objection_to_restore(code, _last_layout(read_records(file, types)))):
        raise ConfigurationError(objection, file=file)
    warnings = []
    if calls:
        warnings.append(
            f"the restore executes {calls:,} logged call{'' if calls == 1 else 's'} again, with effects that may differ if another"
            " release made the backup; see 'Calls that replay differently' in docs/upgrading-older.md"
        )
    for warning in warnings:
        warn(warning)
        description += f"; warning: {warning}"
    return Backup(name, bytes.fromhex(header.life), read_records(file, types, header), description)


def _stored_version(records: Iterable[Message]) -> int:
    """The service's version in the last checkpoint. If the records are a whole log, it is the version at the first call."""
    version, first_segment, has_data = 1, None, False
    for record in records:
        if isinstance(record, StoredChunk):
            has_data = True
            if not record.cursor:
                first_segment = Assembly()
            if first_segment is not None and (segment := first_segment.add(record.data, record.following)):
                version, first_segment = version if segment.head is None else segment.head.configuration.version, None
        elif isinstance(record, Request) and not has_data:
            if record.session != CONFIGURATION:
                has_data = record.session != OPEN_SESSION and bool(record.operations)
            elif configuration := configuration_in(record):
                version = configuration.version
    return version


def _last_layout(records: Iterable[Message]) -> bytes:
    """The layout of the last checkpoint; empty if there is none."""
    return [b"", *(record.layout for record in records if isinstance(record, StoredChunk) and not record.cursor)][-1]


def count_calls(records: Iterable[Message]) -> int:
    """The number of calls after the last checkpoint that a restore must execute, since they have no effect."""
    start, calls_by_entry = 0, list[int]()
    for record in records:
        if isinstance(record, Request):
            calls_by_entry.append(len(_to_execute(record)))
        elif isinstance(record, RolledBack):
            del calls_by_entry[record.position - start :]
        elif isinstance(record, StoredChunk) and record.following is None:
            start, calls_by_entry = record.position, []
    return sum(calls_by_entry)


def _to_execute(record: Message) -> tuple[bytes, ...]:
    return record.operations if isinstance(record, Request) and is_call(record) and effect_in(record) is None else ()


def _lacking_methods(service: str, records: Iterable[Message]) -> list[str]:
    """The methods of those calls that this code cannot decode. That is not an error: they may have failed originally too."""
    if not issubclass(found := service_class(service), Service):
        return []
    codec, lacking = ServiceCodec(found), set[str]()
    for record in records:
        if isinstance(record, StoredChunk) and record.following is None:  # it replaces what the calls before it have done
            lacking.clear()
        for operation in _to_execute(record):
            try:
                codec.call(operation)
            except msgspec.DecodeError:
                lacking.add(name_in(operation))
    return sorted(name for name in lacking if name and not is_probe(name))
