"""Prints the result of a query as a table, as JSON lines or as CSV."""

import csv
import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Decimal
from io import StringIO
from itertools import chain, islice
from typing import Any

import msgspec
lazy from rich.table import Table

from stretto.cli.shared.output import echo
from stretto.cli.sql.columns import distinct_names
from stretto.services.values.json import to_json
lazy from stretto.cli.shared.console import Console

type Rows = list[Sequence[Any]]

_TABLE_ROWS = 100
_FORMULA = ("=", "+", "-", "@", "\t", "\r", "\n")
"""A spreadsheet may execute a cell that begins so."""


def print_result(description: Sequence[Sequence[Any]], batches: Iterable[Rows], form: str | None) -> None:
    """`description`: the name and the type of each column, as DuckDB gives them. `form`: "json", "csv", or None for a table."""
    names, types = distinct_names(column[0] for column in description), [column[1] for column in description]
    plain = ([[*map(_plain, types, row, strict=True)] for row in rows] for rows in batches)
    if form == "json":
        for rows in plain:
            echo("\n".join(to_json(dict(zip(names, row, strict=True))) for row in rows))
    elif form == "csv":
        _print_csv([[*map(_without_formula, names)]])
        cells: list[Callable[[Any], Any]] = [_text if each.id == "decimal" else _without_formula for each in types]
        for rows in plain:
            _print_csv([[cell(value) for cell, value in zip(cells, row, strict=True)] for row in rows])
    else:
        _print_table(names, chain.from_iterable(plain))


def _print_csv(rows: list[list[Any]]) -> None:
    text = StringIO()
    csv.writer(text, quoting=csv.QUOTE_NOTNULL, lineterminator="\n").writerows(rows)
    echo(text.getvalue().removesuffix("\n"))


def _print_table(names: list[str], rows: Iterator[list[Any]]) -> None:
    table = Table()
    for name in names:
        table.add_column(name, overflow="fold")
    for row in islice(rows, _TABLE_ROWS):
        table.add_row(*("NULL" if value is None else str(_text(value)) for value in row))
    Console().print(table)
    if next(rows, None) is not None:
        echo(f"stretto: there are more than {_TABLE_ROWS} rows; see all with --json or --csv", err=True)


def _plain(kind: Any, value: Any) -> Any:
    """A value of this SQL type as data for JSON. A decimal is text, without an exponent."""
    if value is None or type(value) in (int, float, bool):
        return value
    match kind.id, value:
        case "decimal", _:
            return f"{value:f}"
        case "varchar", _:
            return json.loads(value, parse_float=_exact) if str(kind) == "JSON" else value
        case "list" | "array", _:
            return [_plain(kind.children[0][1], item) for item in value]
        case "struct", dict():
            return {name: _plain(part, value[name]) for name, part in kind.children}
        case "map", dict() if kind.children[0][1].id not in ("list", "array", "struct", "map"):
            (_, key_kind), (_, item_kind) = kind.children
            return {_plain(key_kind, key): _plain(item_kind, item) for key, item in value.items()}
    return msgspec.to_builtins(value)


def _exact(number: str) -> float | str:
    """SQL's `to_json` writes a decimal as a number. It stays text if a float would round it."""
    return float(number) if Decimal(repr(float(number))) == Decimal(number) else number


def _text(value: Any) -> Any:
    return to_json(value) if isinstance(value, list | tuple | dict | bool) else value


def _without_formula(value: Any) -> Any:
    return f"'{value}" if isinstance(value, str) and value.lstrip(" ").startswith(_FORMULA) else _text(value)
