"""A container as a table. Its rows wait in a file of JSON lines until the types of its columns are known."""

from itertools import count, islice
from pathlib import Path
from typing import Any

import msgspec
from duckdb import DuckDBPyConnection

from stretto.cli.sql.columns import Column, Structs, column_for, distinct_names, quoted, row_type
from stretto.services.edits.description import Shape
from stretto.services.reader import Reader, Sort

_MIN_BUFFER_BYTES = 1 << 20

_encode_lines = msgspec.json.Encoder().encode_lines


class Table:
    """The columns are `key`, or `key_1`, `key_2` and so on for a tuple; and then `value`, `value_1` and so on, or the fields of a record.

    The keys of a list are its indexes. A set has only keys, and a cell only a value.
    """

    def __init__(self, reader: Reader, container: str, file: Path) -> None:
        sort, key, value = reader.containers[container]
        shapes = {"key": value} if sort is Sort.SET else {"key": Shape("int") if sort is Sort.LIST else key, "value": value}
        self._sides = {name: column_for(reader, [shape]) for name, shape in shapes.items() if shape is not None}
        self._indexes = count() if sort is Sort.LIST else None
        self._columns: list[tuple[str, Column]] = []
        for name, side in self._sides.items():
            if isinstance(side, Structs):
                self._columns += zip((name + each if side.are_tuples else each for each in side.names), side.parts, strict=True)
            else:
                self._columns.append((name, side))
        self._short_names = [f"c{index}" for index in range(len(self._columns))]
        self._row = row_type(self._short_names)
        self._file = file
        self._buffer_bytes = _MIN_BUFFER_BYTES  # no line is longer
        file.touch()

    def add(self, keys: list[Any] | None, values: list[Any]) -> None:
        """Add the next items, as a `Reader` gives them."""
        if self._indexes is not None:
            keys = [*islice(self._indexes, len(values))]
        cells: list[list[Any]] = []
        for side, given in zip(self._sides.values(), [values] if keys is None else [keys, values], strict=True):
            cells += side.convert_parts(given) if isinstance(side, Structs) else [side.convert(given)]
        lines = _encode_lines(map(self._row, *cells, strict=True))
        self._buffer_bytes = max(self._buffer_bytes, len(lines))
        with self._file.open("ab") as stream:
            stream.write(lines)

    def create(self, database: DuckDBPyConnection, name: str) -> list[str]:
        """Move the rows into a new table. Returns the columns whose numbers or times are text.

        Text would be compared and sorted wrongly without any error. So such a column has another name, which the query must use.
        """
        names = distinct_names(each + "_text" if column.is_text else each for each, column in self._columns)
        types = {short: column.sql_type for short, (_, column) in zip(self._short_names, self._columns, strict=True)}
        selected = ", ".join(f"{short} AS {quoted(each)}" for short, each in zip(self._short_names, names, strict=True))
        source = "read_json($1, columns = $2, format = 'newline_delimited', maximum_object_size = $3, hive_partitioning = false)"
        database.execute(f"CREATE TABLE {quoted(name)} AS SELECT {selected} FROM {source}", [str(self._file), types, self._buffer_bytes])
        self._file.unlink()
        return [each for each, (_, column) in zip(names, self._columns, strict=True) if column.is_text]
