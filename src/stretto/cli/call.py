"""`stretto call`: any method of one's own service from the shell."""

from __future__ import annotations

import json
from ast import literal_eval
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec
from msgspec import inspect

from stretto.cli.options import TakingDashes, config_option, json_option
from stretto.cli.output import echo
from stretto.core.errors import ConfigurationError

if TYPE_CHECKING:
    from stretto.services.signatures import Method


@click.command(cls=TakingDashes)
@config_option
@click.argument("method", default="", metavar="[METHOD]")
@click.argument("arguments", nargs=-1, metavar="[ARGUMENT]...")
@json_option
def command(config_file: Path, method: str, arguments: tuple[str, ...], as_json: bool) -> None:
    """Call a METHOD of the replicated service, and print what it returns. Without METHOD, list the methods.

    Each ARGUMENT is a Python or JSON literal, or plain text where the method takes text or bytes. Within a list or dict, put a Decimal
    in quotes, or it is rounded to a float.

        stretto call transfer ada bob 25

        stretto call put fruit/apple '{"colour": "red"}'
    """
    from stretto import connect
    from stretto.catalog import service_class
    from stretto.core.config import load_config
    from stretto.services.service import Service

    config = load_config(config_file)
    service = service_class(config.service)
    if not issubclass(service, Service):
        raise ConfigurationError(f"{config.service} is a plain state machine, without methods to call", key="service", file=config_file)
    methods = service.__stretto_methods__
    if click.get_current_context().get_parameter_source("method") is click.core.ParameterSource.DEFAULT:
        signatures = [known.signature() for known in methods.values()]
        echo(json.dumps({"methods": signatures}) if as_json else "\n".join(signatures))
        return
    if method not in methods:
        raise click.UsageError(f"{service.__name__} has no method {method!r}; it has {', '.join(sorted(methods))}")
    values = _values(methods[method], arguments)
    with connect(config) as cluster:
        result = cluster.call(getattr(service, method), *values)
    if as_json:
        echo(_as_json(result))
    elif result is not None:
        echo(repr(result))


def _as_json(result: Any) -> str:
    """A result for programs. A float that is not finite is Infinity or NaN, as Python and jq read it; msgspec would write null."""
    return json.dumps({"result": _with_text_keys(msgspec.to_builtins(result))}, ensure_ascii=False, separators=(",", ":"))


def _with_text_keys(value: Any) -> Any:
    """Plain data in which each key that is no text is written as JSON."""
    if isinstance(value, dict):
        return {key if isinstance(key, str) else json.dumps(key): _with_text_keys(item) for key, item in value.items()}
    return [*map(_with_text_keys, value)] if isinstance(value, list | tuple) else value


def _values(method: Method, texts: Sequence[str]) -> list[Any]:
    """The arguments, as the method's annotations say. Raises click.UsageError that names the one that does not fit."""
    if len(texts) > len(method.parameters):
        raise click.UsageError(f"{len(texts)} arguments are too many for: {method.signature()}")
    values = [_value(name, kind, text) for (name, kind), text in zip(method.parameters.items(), texts, strict=False)]
    try:
        method.encode(values, {})
    except TypeError as error:
        raise click.UsageError(f"{error}; it is: {method.signature()}") from None
    return values


def _value(name: str, kind: Any, text: str) -> Any:
    """The first meaning of the text that has this type."""
    reason = ""
    for meaning in _meanings(text):
        try:
            value = msgspec.convert(meaning, kind, builtin_types=(bytes, bytearray, memoryview))
        except (msgspec.ValidationError, UnicodeEncodeError) as error:
            reason = reason or str(error)
        else:
            if unknown := _unknown_fields(meaning, inspect.type_info(kind)):
                raise click.UsageError(f"{name}: there is no field {unknown[0]!r}")
            with suppress(InvalidOperation):  # the text has quotes
                return Decimal(text) if isinstance(value, Decimal) else value  # a literal is rounded to a float
            return value
    raise click.UsageError(f"{name}: {text!r} does not fit: {reason}")


def _unknown_fields(given: Any, kind: inspect.Type) -> list[Any]:
    """The names, or else positions, of the fields in `given` that are dropped when it gets this type."""
    unknown: list[Any] = []
    parts: Iterable[tuple[Any, inspect.Type]] = ()
    match kind, given:
        case inspect.Metadata(), _:
            parts = [(given, kind.type)]
        case inspect.UnionType(), _:
            parts = [(given, each) for each in kind.types]
        case inspect.StructType(array_like=False, tag_field=str(name)), dict() if given.get(name, kind.tag) != kind.tag:
            pass  # it is another struct of a union
        case inspect.StructType(array_like=True), list() | tuple() if kind.tag is None or given[0] == kind.tag:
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


def _meanings(text: str) -> Iterator[Any]:
    """What the text may stand for: a literal of JSON or Python, itself, or its bytes."""
    for read in (json.loads, literal_eval):  # Python reads some escapes of JSON otherwise
        try:
            yield read(text)
        except (ValueError, SyntaxError, TypeError, MemoryError, RecursionError):
            continue
    yield text
    yield text.encode("utf-8", "surrogateescape")
