"""Decides whether a load may keep the bytes of stored values, instead of decoding and encoding each one.

Kept bytes must be those that this process would write. Otherwise the replicas' digests would differ, and a query that reads an old value
would seem to change it. The layout and the schema do not suffice, since they overlook options such as `omit_defaults`. So each chunk of a
checkpoint has, for each container, a checksum of everything that decides those bytes at its writer.

Release 0.9 trusts the first chunk alone, although the next may come from another replica. It keeps no bytes of a later release, since the
checksums cover the newest cluster version.

No checksum can cover code that runs while a value is decoded, since that may call any library. Such a container has none.
"""

import sys
from collections.abc import Mapping
from enum import EnumType
from typing import Any, get_origin
from zlib import crc32

import msgspec
from msgspec import inspect

from stretto.core.cluster_version import CLUSTER_VERSION
from stretto.core.platforms import PLATFORM
from stretto.services.encoded_containers import mutable_type_of
from stretto.services.undo_log import Container
from stretto.services.values.models import ModelUnion, expand, is_model
from stretto.services.values.record_hooks import runs_code


class _RunsCode(Exception):
    """Decoding or encoding a value of this type runs code besides msgspec's and Stretto's."""


def encoding_checksums(containers: Mapping[str, Container]) -> dict[str, int]:
    """The checksums of the containers that hold their values encoded, and could keep them so."""
    encoders = PLATFORM, sys.version, msgspec.__version__, CLUSTER_VERSION
    checksums = {}
    for name, container in containers.items():
        if (value_type := mutable_type_of(container)) is None:
            continue
        try:
            described = _describe(inspect.type_info(value_type.declared), [])
        except _RunsCode:
            continue
        checksums[name] = crc32(ascii((encoders, type(container).__name__, value_type.is_ordered, described)).encode())
    return checksums


def _describe(part: Any, records: list[Any]) -> Any:
    """A type, or a part of one, as plain data with all that msgspec knows of it. `records`: those that have been described already."""
    if isinstance(part, inspect.Metadata):
        return _describe(part.type, records)
    if isinstance(part, inspect.CustomType):
        if not is_model(part.cls) and not isinstance(part.cls, ModelUnion):  # such as a URL, which its constructor normalizes
            raise _RunsCode
        part = expand(part)
    if hasattr(part, "fields") and isinstance(part, inspect.Type):
        record: Any = part
        if record.cls in records:
            return records.index(record.cls)
        records.append(record.cls)
        return _class_options(record), _describe_attributes(record, records)
    if isinstance(part, inspect.Type | inspect.Field):
        return _describe_attributes(part, records)
    if type(part) is tuple:
        return [_describe(item, records) for item in part]
    if isinstance(part, EnumType):
        return [repr(member.value) for member in part.__members__.values()]  # type: ignore[var-annotated]
    return getattr(part, "__name__", "") if callable(part) else repr(part)  # a class or a default factory; or an option or a default


def _describe_attributes(part: msgspec.Struct, records: list[Any]) -> Any:
    return type(part).__name__, [_describe(value, records) for value in msgspec.structs.astuple(part)]


def _class_options(record: Any) -> Any:
    """What decides the encoding of a record besides its description by msgspec."""
    kind = get_origin(record.cls) or record.cls
    if runs_code(record):
        raise _RunsCode
    if is_model(kind):
        return sys.modules["pydantic"].VERSION, kind.model_config.get("extra")
    if isinstance(record, inspect.DataclassType):
        return bool(kind.__dictoffset__)
    return isinstance(record, inspect.StructType) and kind.__struct_config__.omit_defaults
