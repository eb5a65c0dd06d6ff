"""Makes the `Description` of a service from its class."""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from enum import STRICT, Enum, Flag
from typing import Annotated, Any, get_origin
from zlib import crc32

import msgspec
from msgspec import NODEFAULT, inspect
from msgspec.structs import replace

from stretto.core.errors import ApplicationError
from stretto.services.callers import guards_of
from stretto.services.calls.versions import code_version, has, tag_of
from stretto.services.containers import Cell, List, Map, SortedMap, SortedSet
from stretto.services.edits.description import (
    ANY,
    ENUM,
    NONE,
    RECORD,
    UNION,
    Description,
    Field,
    IfAbsent,
    Record,
    Scalar,
    Shape,
    Signature,
    Stored,
    Traits,
)
from stretto.services.edits.function_code import checksum_of, text_of_hook
from stretto.services.edits.steps import steps_of
from stretto.services.instance import ServiceInstance
from stretto.services.timers.container import Timers
from stretto.services.undo_log import Container
from stretto.services.values.declared import _named_parts, is_opaque
from stretto.services.values.encoding import encode_plain, encode_value
from stretto.services.values.evolution import _is_constant, _is_positional
from stretto.services.values.models import ModelUnion, enc_hook, expand, is_model, may_hold_secret

_CONTAINERS = (Timers, SortedMap, Map, SortedSet, List, Cell)
_SCALARS: dict[str, Any] = {NONE: None, "bool": bool, "int": int, "float": float, "str": str, "bytes": bytes}
_HOOKS = ("__post_init__", "__attrs_post_init__")


def describe(instance: ServiceInstance, version: int, newest: type) -> Description:
    """Describe a version that `instance` implements. `newest`: the service's class, of which that may be a `previous` one."""
    table, service = _RecordTable(), type(instance.service)
    containers = _describe_containers(instance.containers_of(version), table)
    return replace(
        _describe_methods(service, version, table),
        code_version=code_version(newest),
        containers=containers,
        guards={name: checksum_of(getattr(service, name), service) for name in guards_of(service)},
        steps=steps_of(newest, version),
        traits=_present(ordered_dicts=instance.context.copies.ordered_dicts),
        schema=instance.containers_checksum(version),
    )


def describe_methods(service: type) -> Description:
    """What a client knows of the newest version of a class, without an object of it."""
    return _describe_methods(service, code_version(service), _RecordTable())


def describe_containers(containers: Mapping[str, Container]) -> Description:
    """Only the stored types, which suffice to read these containers."""
    table = _RecordTable()
    return Description(1, 1, {}, table.records, containers=_describe_containers(containers, table))


def describe_type(declared: Any) -> tuple[Description, Shape]:
    """One type, with a description that has only its records."""
    table = _RecordTable()
    return Description(1, 1, {}, table.records), table.shape_of(declared)


def _describe_containers(containers: Mapping[str, Container], table: _RecordTable) -> dict[str, Stored]:
    return {
        name: Stored(
            next((kind for kind in _CONTAINERS if isinstance(each, kind)), type(each)).__name__,
            table.shape_of(each.state_type()),
            each._function.__name__ if isinstance(each, Timers) else "",
        )
        for name, each in containers.items()
    }


def _describe_methods(service: Any, version: int, table: _RecordTable) -> Description:
    methods = {
        tag_of(name, each.since): Signature(name, each.is_query, table.shape_of(each.call_type), table.shape_of(each.result_type))
        for name, each in sorted(service.__stretto_methods__.items())
        if has(version, each)
    }
    errors = {
        each.__name__: [base.__name__ for base in each.__mro__[1:] if base not in ApplicationError.__mro__] for each in service.errors
    }
    return Description(version, version, methods, table.records, errors)


class _RecordTable:
    def __init__(self) -> None:
        self.records: list[Record] = []
        self._indices: dict[Any, int] = {}  # by class

    def shape_of(self, declared: Any) -> Shape:
        return self._shape(inspect.type_info(declared))

    def _shape(self, described: inspect.Type) -> Shape:
        match described:
            case inspect.Metadata():
                return self._shape(described.type)
            case inspect.CustomType(kind) if not is_model(kind) and not isinstance(kind, ModelUnion):
                return Shape(kind.__name__)
        info: Any = expand(described)
        match info:
            case inspect.UnionType():
                return self._union(info)
            case inspect.EnumType():
                return _enum(info.cls)
            case inspect.LiteralType():
                return Shape(ENUM, members={repr(value): _scalar(value) for value in sorted(info.values, key=repr)})
        if hasattr(info, "fields"):
            return Shape(RECORD, name=info.cls.__name__, record=self._index_of(info))
        parts: list[Shape] = []
        traits: Traits = {}
        for name, value in _properties(info):
            if isinstance(value, inspect.Type | tuple):
                parts += map(self._shape, value if isinstance(value, tuple) else (value,))
            else:
                traits[name] = _scalar(value)
        return Shape(type(info).__name__.removesuffix("Type").lower(), tuple(parts), traits=traits)

    def _union(self, info: inspect.UnionType) -> Shape:
        """`typing` caches unions in any order. A union of models is one member of a union with None."""
        in_order = sorted(info.types, key=lambda each: (type(each).__name__, getattr(getattr(each, "cls", None), "__name__", "")))
        members = [member for part in map(self._shape, in_order) for member in (part.parts if part.kind == UNION else (part,))]
        return Shape(ANY) if Shape(ANY) in members else Shape(UNION, tuple(members))  # with `Any`, all values are decoded as plain data

    def _index_of(self, info: Any) -> int:
        if info.cls not in self._indices:
            self._indices[info.cls] = len(self.records)  # before its fields, which may refer to it
            self.records.append(record := Record([], _record_traits(info)))
            for position, field in enumerate(info.fields):
                name = field.encode_name if is_opaque(info.cls) else field.name
                key = position if _is_positional(info) else field.encode_name
                alias = "" if field.encode_name in (name, key) else field.encode_name
                record.fields.append(_with_default(Field(name, key, self._shape(field.type), alias=alias), field))
        return self._indices[info.cls]


def _properties(info: msgspec.Struct) -> Iterator[tuple[str, Any]]:
    """Whatever msgspec reports of a type, also of those that it gains later, apart from what has its default."""
    defaults = dict(zip(reversed(info.__struct_fields__), reversed(info.__struct_defaults__), strict=False))
    for name, value in msgspec.structs.asdict(info).items():
        if name not in defaults or value is not defaults[name]:
            yield name, value


def _enum(kind: Any) -> Shape:
    is_flag = issubclass(kind, Flag)
    members = {name: _scalar(member.value) for name, member in kind.__members__.items() if not (is_flag and _is_combination(member))}
    is_open = any("_missing_" in vars(base) for base in kind.__mro__ if base not in (Enum, Flag)) or (is_flag and kind._boundary_ != STRICT)
    return Shape(ENUM, name=kind.__name__, members=members, traits=_present(flag=is_flag, open=is_open))


def _is_combination(member: Flag) -> bool:
    """Whether a member only names the bits of others, so that it changes whenever one of those is added."""
    bits = [each.value for each in type(member) if each.value & member.value]
    return len(bits) != 1 and sum(bits) == member.value


def _record_traits(info: Any) -> Traits:
    kind = get_origin(info.cls) or info.cls
    traits = {name: _scalar(value) for name, value in _properties(info) if name not in ("cls", "fields")}
    if isinstance(info, inspect.NamedTupleType):
        traits |= {"array_like": True, "forbid_unknown_fields": True}
    return traits | _present(
        omit_defaults=isinstance(info, inspect.StructType) and kind.__struct_config__.omit_defaults,
        model=is_model(kind),
        extra=is_model(kind) and kind.model_config.get("extra") == "allow",
        validation=_validation_checksum(kind),
        opaque=is_opaque(kind),
    )


def _validation_checksum(kind: type) -> int:
    """A checksum of the code that decoding runs on a record; 0 without any. Pydantic's validators do not run there."""
    checksums: list[Any] = [checksum_of(getattr(kind, name, None), kind) for name in _HOOKS]
    for attribute in getattr(kind, "__attrs_attrs__", ()):
        for hook in filter(None, (attribute.validator, attribute.converter)):
            checksums.append((attribute.name, text_of_hook(hook, kind)))
    return crc32(ascii(checksums).encode()) if any(checksums) else 0


def _with_default(field: Field, info: inspect.Field) -> Field:
    if info.required:
        return field
    if info.default is NODEFAULT and info.default_factory is NODEFAULT:
        return replace(field, if_absent=IfAbsent.STAYS_ABSENT)
    try:
        if not _is_constant(info.default_factory):
            return replace(field, if_absent=IfAbsent.VARYING_DEFAULT)
        default = info.default if info.default_factory is NODEFAULT else info.default_factory()
        checksum = crc32(encode_value(default))
    except Exception:  # whatever the factory raises
        return replace(field, if_absent=IfAbsent.UNFIT_DEFAULT)
    if_absent = IfAbsent.DEFAULT if _may_fit(default, field.shape) else IfAbsent.UNFIT_DEFAULT
    return replace(field, if_absent=if_absent, default=_without_secret(default, info.type), default_checksum=checksum)


def _without_secret(default: Any, info: inspect.Type) -> bytes:
    """The encoded default; empty if it may hold a secret or a URL. Nothing makes a `SecretStr` of a default that is plain text."""
    if default in (None, (), [], {}) or not any(map(may_hold_secret, _custom_classes(info, set()))):
        with suppress(TypeError):  # `Any` may hold a secret too
            return msgspec.msgpack.encode(default, enc_hook=_refuse_secret, order="deterministic")
    return b""


def _custom_classes(info: inspect.Type, found: set[Any]) -> set[Any]:
    """Add those within a type, also within its models."""
    for _, part in _named_parts(info, expand_models=False, all_mappings=True):
        if isinstance(part, inspect.CustomType) and part.cls not in found:
            found.add(part.cls)
            _custom_classes(expand(part), found)
    return found


def _refuse_secret(value: Any) -> Any:
    if may_hold_secret(type(value)):
        raise TypeError("a description holds no secret")
    return enc_hook(value)


def _may_fit(default: Any, shape: Shape) -> bool:
    """Judges only plain scalars. A load tries the other doubtful defaults on the data; see `stretto.services.values.defaults`."""
    if shape.kind == UNION:
        return any(_may_fit(default, member) for member in shape.parts)
    if shape.kind == ANY or not (default is None or type(default) in _SCALARS.values()):
        return True
    if shape.kind == ENUM:
        return default in shape.members.values() or bool(shape.traits)
    if shape.kind not in _SCALARS:
        return default is not None and shape.kind != RECORD and not shape.parts  # text may stand for a `Decimal` or a `UUID`
    declared, constraints = _SCALARS[shape.kind], dict[str, Any](shape.traits)
    try:
        msgspec.msgpack.decode(encode_plain(default), type=Annotated[declared, msgspec.Meta(**constraints)] if constraints else declared)
    except msgspec.ValidationError:
        return False
    return True


def _present(**traits: Scalar) -> Traits:
    return {name: value for name, value in traits.items() if value}


def _scalar(value: Any) -> Scalar:
    """The value in a form that is equal in another process."""
    return value if value is None or type(value) in (bool, int, float, str) else re.sub(" at 0x[0-9a-f]+", "", repr(value))
