"""Arguments and results as JSON, for callers that do not have the Python types.

Here a pydantic model behaves as in a web framework: its validators, aliases and serializers apply.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from functools import cache, reduce
from operator import or_
from typing import Any

import msgspec
from msgspec import inspect

from stretto.services.values.models import ModelUnion, dec_hook, dump_hook, expand, is_model


def from_json(text: bytes | msgspec.Raw, declared: Any) -> Any:
    """Decode JSON to a parameter's type. Raises msgspec.DecodeError if it does not fit, or has a field that the type would drop."""
    try:
        value = msgspec.json.decode(text, type=declared, dec_hook=_validate)
        unknown = unknown_fields(msgspec.json.decode(text), declared)
    except (UnicodeDecodeError, RecursionError) as error:
        raise msgspec.DecodeError(str(error)) from None
    if unknown:
        raise msgspec.ValidationError(f"there is no field {unknown[0]!r}")
    return value


def from_literal(data: Any, declared: Any) -> Any:
    """Convert a parsed literal of Python or JSON to a parameter's type. Raises msgspec.ValidationError if it does not fit."""
    return msgspec.convert(data, declared, builtin_types=(bytes, bytearray, memoryview), dec_hook=_validate)


def _validate(kind: Any, data: Any) -> Any:
    if not (is_model(kind) or isinstance(kind, ModelUnion)):
        return dec_hook(kind, data)
    from pydantic import ValidationError

    try:
        return _adapter(kind).validate_json(json.dumps(data))
    except ValidationError as error:  # its own text has several lines
        reasons = (f"{'.'.join(map(str, each['loc'])) or kind.__name__}: {each['msg']}" for each in error.errors())
        raise ValueError("; ".join(reasons)) from None


@cache
def _adapter(kind: Any) -> Any:
    from pydantic import TypeAdapter

    return TypeAdapter(reduce(or_, kind.members) if isinstance(kind, ModelUnion) else kind)


def to_json(value: Any) -> str:
    """Encode a result or an event. A float that is not finite is Infinity or NaN, as Python and jq read it; msgspec would write null."""
    return json.dumps(_with_text_keys(msgspec.to_builtins(value, enc_hook=_serialize)), ensure_ascii=False, separators=(",", ":"))


def _serialize(value: Any) -> Any:
    return value.model_dump(mode="json", by_alias=True) if is_model(type(value)) else dump_hook(value)


def _with_text_keys(value: Any) -> Any:
    """Plain data in which each key that is no text is written as JSON."""
    if isinstance(value, dict):
        return {key if isinstance(key, str) else json.dumps(key): _with_text_keys(item) for key, item in value.items()}
    return [*map(_with_text_keys, value)] if isinstance(value, list | tuple) else value


def schema_components(types: Sequence[Any], ref_template: str = "#/$defs/{name}") -> tuple[tuple[dict[str, Any], ...], dict[str, Any]]:
    """Return the JSON schema of each type, and the definitions that they refer to, as `msgspec.json.schema_components` does."""
    definitions: dict[str, Any] = {}

    def describe(kind: Any) -> dict[str, Any]:
        if not (is_model(kind) or isinstance(kind, ModelUnion)):
            return {"type": "string"}
        schema: dict[str, Any] = _adapter(kind).json_schema(ref_template=ref_template.replace("{name}", "{model}"))
        definitions.update(schema.pop("$defs", {}))
        return schema

    schemas, components = msgspec.json.schema_components(types, schema_hook=describe, ref_template=ref_template)
    return schemas, definitions | components


def unknown_fields(given: Any, declared: Any) -> list[Any]:
    """The names, or else positions, of the fields in the plain data `given` that are dropped when it gets this type."""
    if not isinstance(given, dict | list | tuple):
        return []
    try:
        kind = _type_info(declared)
    except TypeError:  # an annotation is not hashable
        kind = inspect.type_info(declared)
    return _unknown_fields(given, kind)


_type_info = cache(inspect.type_info)


def _unknown_fields(given: Any, kind: inspect.Type) -> list[Any]:
    unknown: list[Any] = []
    parts: Iterable[tuple[Any, inspect.Type]] = ()
    match kind, given:
        case inspect.CustomType(cls=model), dict() if is_model(model) and (names := _input_names(model)) is not None:
            unknown = [key for key in given if key not in names]
            parts = [(item, names[key]) for key, item in given.items() if key in names]
        case inspect.Metadata(), _:
            parts = [(given, kind.type)]
        case inspect.UnionType(), _:
            parts = [(given, each) for each in kind.types]
        case inspect.StructType(array_like=False, tag_field=str(name)), dict() if given.get(name, kind.tag) != kind.tag:
            pass  # it is another struct of a union
        case inspect.StructType(array_like=True), list() | tuple() if kind.tag is None or kind.tag in given[:1]:
            items = given[kind.tag is not None :]
            unknown = list(range(len(kind.fields) + 1, len(items) + 1))
            parts = zip(items, (field.type for field in kind.fields), strict=False)
        case inspect.StructType(array_like=False) | inspect.DataclassType() | inspect.TypedDictType(), dict():
            fields = {field.encode_name: field.type for field in kind.fields}
            unknown = [key for key in given if key not in fields and key != getattr(kind, "tag_field", None)]
            parts = [(item, fields[key]) for key, item in given.items() if key in fields]
        case inspect.DictType(), dict():
            parts = [(item, kind.value_type) for item in given.values()]
        case inspect.CollectionType(), list() | tuple():
            parts = [(item, kind.item_type) for item in given]
        case inspect.TupleType(), list() | tuple():
            parts = zip(given, kind.item_types, strict=False)
        case inspect.NamedTupleType(), list() | tuple():
            parts = zip(given, (field.type for field in kind.fields), strict=False)
    return unknown + [field for part in parts for field in _unknown_fields(*part)]


@cache
def _input_names(model: Any) -> dict[str, inspect.Type] | None:
    """The keys that a model reads from its input, with their types; None if it may read any."""
    config, validators = model.model_config, model.__pydantic_decorators__.model_validators.values()
    if config.get("extra") or model.__pydantic_root_model__ or any(validator.info.mode != "after" for validator in validators):
        return None
    record: Any = expand(inspect.CustomType(model))
    names = {}
    for field in record.fields:
        alias = model.model_fields[field.name].validation_alias or field.name
        if not isinstance(alias, str):
            return None
        names[alias] = field.type
        if config.get("populate_by_name") or config.get("validate_by_name"):
            names[field.name] = field.type
    return names
