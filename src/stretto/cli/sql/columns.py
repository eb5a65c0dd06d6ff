"""Converts the values of a `Reader` to the JSON that DuckDB loads, and chooses their SQL types. No value is rounded, and no type guessed.

A declared type does not say how many digits a decimal has, or whether a time has a zone. So a column notes that of each value, and knows
its SQL type only after the last. Values are converted many at a time, field by field, which keeps most of the loops in C.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from itertools import chain, count, islice, repeat
from math import isfinite
from typing import Any

import msgspec

from stretto.services.edits.description import ANY, ENUM, NONE, RECORD, UNION, Shape
from stretto.services.reader import DICTS, SEQUENCES, Reader
from stretto.services.values.json import to_json

_MIN_DIGITS, _MAX_DIGITS = 19, 38
"""Below 19 digits, products overflow early. At 38, a UNION or CASE rounds to the smaller scale. So a column is as narrow as it can be."""

_ALL_NINES = str.maketrans("012345678", "9" * 9)
_PLAIN_DECIMAL = re.compile(r"-?(9+)(?:\.(9+))?")
_UNQUOTABLE = re.compile(r'["\\\x00-\x1f]|^$')


class Column:
    """Values that are in JSON already. `sql_type` and `is_text` hold once all values are converted."""

    def __init__(self, sql_type: str = "", convert_one: Callable[[Any], Any] | None = None) -> None:
        self._sql_type = sql_type
        self._convert_one = convert_one

    def convert(self, values: list[Any]) -> list[Any]:
        """The values as data for msgspec's JSON encoder."""
        if None not in values:
            return self._convert(values)
        present = iter(self._convert([value for value in values if value is not None]))
        return [None if value is None else next(present) for value in values]

    def _convert(self, values: list[Any]) -> list[Any]:
        return values if self._convert_one is None else [*map(self._convert_one, values)]

    @property
    def sql_type(self) -> str:
        return self._sql_type

    @property
    def is_text(self) -> bool:
        """Whether it holds numbers or times as text, since they fit no SQL type."""
        return False


class _Integers(Column):
    """MessagePack has integers up to 2**64. Parquet would store a HUGEINT as a float."""

    def __init__(self) -> None:
        super().__init__("BIGINT")

    def _convert(self, values: list[Any]) -> list[Any]:
        if max(values, default=0) >= 1 << 63:
            self._sql_type = "DECIMAL(20,0)"
        return values


class _Decimals(Column):
    """`as_text` gives the digits of a value."""

    def __init__(self, as_text: Callable[[Any], str] = str) -> None:
        super().__init__()
        self._as_text = as_text
        self._whole = self._scale = 0  # the most digits before and after the point

    def _convert(self, values: list[Any]) -> list[Any]:
        texts = [*map(self._as_text, values)]
        patterns = [*map(_PLAIN_DECIMAL.fullmatch, {*" ".join(texts).translate(_ALL_NINES).split()})]
        if not all(patterns):
            return [*map(self._convert_unusual, texts)]
        for pattern in filter(None, patterns):
            self._widen(len(pattern[1]), len(pattern[2] or ""))
        return texts

    def _convert_unusual(self, text: str) -> str:
        """The number may have an exponent, or be infinite or NaN."""
        number = Decimal(text)
        whole, scale = (number.adjusted() + 1, -int(number.as_tuple().exponent)) if number.is_finite() else (_MAX_DIGITS + 1, 0)
        self._widen(max(whole, 1), scale)
        return text if self.is_text else f"{number:f}"

    def _widen(self, whole: int, scale: int) -> None:
        self._whole, self._scale = max(self._whole, whole), max(self._scale, scale)

    @property
    def sql_type(self) -> str:
        return "VARCHAR" if self.is_text else f"DECIMAL({max(self._whole + self._scale, _MIN_DIGITS)},{self._scale})"

    @property
    def is_text(self) -> bool:
        return self._whole + self._scale > _MAX_DIGITS


class _Datetimes(Column):
    """One without a zone is stored as text."""

    def __init__(self) -> None:
        super().__init__()
        self._classes: set[type] = set()

    def _convert(self, values: list[Any]) -> list[Any]:
        self._classes.update(map(type, values))
        return values

    @property
    def sql_type(self) -> str:
        return "VARCHAR" if self.is_text else "TIMESTAMPTZ" if self._classes <= {datetime} else "TIMESTAMP"

    @property
    def is_text(self) -> bool:
        return len(self._classes) > 1


class _Times(Column):
    """Times of day. SQL's TIME would drop an offset."""

    def __init__(self) -> None:
        super().__init__("TIME")

    def _convert(self, values: list[Any]) -> list[Any]:
        if re.search("[-+Z]", "".join(values)):
            self._sql_type = "VARCHAR"
        return values

    @property
    def is_text(self) -> bool:
        return self._sql_type == "VARCHAR"


class _Composite(Column):
    def __init__(self, parts: Iterable[Column]) -> None:
        super().__init__()
        self.parts = [*parts]

    @property
    def is_text(self) -> bool:
        return any(part.is_text for part in self.parts)


class _Lists(_Composite):
    def _convert(self, values: list[Any]) -> list[Any]:
        flat = [*chain.from_iterable(values)]
        if (converted := self.parts[0].convert(flat)) is flat:
            return values
        items = iter(converted)
        return [[*islice(items, len(value))] for value in values]

    @property
    def sql_type(self) -> str:
        return f"{self.parts[0].sql_type}[]"


class _Maps(_Composite):
    def _convert(self, values: list[Any]) -> list[Any]:
        keys = self.parts[0].convert([*chain.from_iterable(values)])
        items = self.parts[1].convert([*chain.from_iterable(map(dict.values, values))])
        pairs = zip(keys, items, strict=True)
        return [dict(islice(pairs, len(value))) for value in values]

    @property
    def sql_type(self) -> str:
        return f"MAP({self.parts[0].sql_type}, {self.parts[1].sql_type})"


class Structs(_Composite):
    """Records, whose `parts` are given by name, or tuples, whose parts are given by position."""

    def __init__(self, parts: dict[str, Column] | dict[int, Column]) -> None:
        super().__init__(parts.values())
        self._keys = [*parts]
        self.are_tuples = isinstance(self._keys[0], int)
        self.names = distinct_names(f"_{key + 1}" if isinstance(key, int) else _UNQUOTABLE.sub("_", key) for key in self._keys)
        self._row = row_type(self.names)

    def convert_parts(self, values: list[Any]) -> list[list[Any]]:
        """The converted values of each part. All parts of None are None."""
        if None in values:
            values = [dict.fromkeys(self._keys) if value is None else value for value in values]
        if self.are_tuples:
            return [part.convert([value[key] for value in values]) for key, part in zip(self._keys, self.parts, strict=True)]
        return [part.convert([*map(dict.get, values, repeat(key))]) for key, part in zip(self._keys, self.parts, strict=True)]

    def _convert(self, values: list[Any]) -> list[Any]:
        return [*map(self._row, *self.convert_parts(values), strict=True)]

    @property
    def sql_type(self) -> str:
        fields = (f"{quoted(name)} {part.sql_type}" for name, part in zip(self.names, self.parts, strict=True))
        return f"STRUCT({', '.join(fields)})"


def column_for(reader: Reader, shapes: Sequence[Shape], outer: frozenset[int] = frozenset()) -> Column:
    """The column for values of any of these types. `reader` reads by name. `outer`: the records that hold these values."""
    members = _members(shapes)
    kinds = _kinds(members)
    if len(kinds) > 1 and kinds <= {"int", "float", "decimal"}:
        return _Decimals()

    def part(index: int) -> Column:
        return column_for(reader, [member.parts[index] for member in members], outer)

    match kinds.pop() if len(kinds) == 1 else ANY:
        case "record" if outer.isdisjoint(member.record for member in members):
            return _records(reader, members, outer)
        case "tuple" if members[0].parts and len({len(member.parts) for member in members}) == 1:
            return Structs({index: part(index) for index in range(len(members[0].parts))})
        case "list":
            return _Lists([part(0)])
        case "dict" if _kinds(_members([member.parts[0] for member in members])) in ({"str"}, {"int"}, {"uuid"}, {"date"}):
            return _Maps([part(0), part(1)])
        case kind:
            return _SCALARS.get(kind, _json)()


def _records(reader: Reader, members: list[Shape], outer: frozenset[int]) -> Column:
    """A union of records has the fields of all."""
    fields: dict[str, list[Shape]] = {}
    for member in members:
        for name, shape in reader.fields(member).items():
            fields.setdefault(name, []).append(shape)
    outer |= {member.record for member in members}
    return Structs({name: column_for(reader, shapes, outer) for name, shapes in fields.items()}) if fields else _json()


def _members(shapes: Sequence[Shape]) -> list[Shape]:
    """The alternatives, apart from None."""
    return [member for shape in shapes for member in (shape.parts if shape.kind == UNION else [shape]) if member.kind != NONE]


def _kinds(members: list[Shape]) -> set[str]:
    """The kinds of these types, with one name for those that are stored alike."""
    kinds = set[str]()
    for member in members:
        if member.kind == ENUM:
            kinds |= {type(value).__name__ for value in member.members.values() if value is not None}
        elif member.kind in SEQUENCES | DICTS:
            kinds.add("list" if member.kind in SEQUENCES else "dict")
        elif member.kind in ("bytearray", "memoryview"):
            kinds.add("bytes")
        else:
            kinds.add(member.kind if member.kind in (*_SCALARS, RECORD, ANY, "tuple") else "str")  # secrets, URLs, paths and addresses
    return kinds


def _json() -> Column:
    return Column("JSON", lambda value: msgspec.Raw(to_json(value)))


def _seconds(duration: str) -> str:
    """An INTERVAL would lose its microseconds in Parquet, which also refuses a negative one."""
    microseconds = msgspec.convert(duration, timedelta) // timedelta(microseconds=1)
    return f"{Decimal(f'{microseconds}E-6'):f}"


def _escaped(data: bytes) -> str:
    return "\\x" + data.hex(".").replace(".", "\\x") if data else ""


_SCALARS: dict[str, Callable[[], Column]] = {
    "bool": lambda: Column("BOOLEAN"),
    "int": _Integers,
    "float": lambda: Column("DOUBLE", lambda number: number if isfinite(number) else str(number)),
    "decimal": _Decimals,
    "str": lambda: Column("VARCHAR"),
    "bytes": lambda: Column("BLOB", _escaped),
    "uuid": lambda: Column("UUID"),
    "date": lambda: Column("DATE"),
    "datetime": _Datetimes,
    "time": _Times,
    "timedelta": lambda: _Decimals(_seconds),
}


def row_type(names: Sequence[str]) -> Any:
    """A class that takes values by position, and is encoded as an object with these names."""
    return msgspec.defstruct("Row", [(f"f{index}", Any, msgspec.field(name=name)) for index, name in enumerate(names)], gc=False)


def distinct_names(names: Iterable[str]) -> list[str]:
    """Give a number to a repeated name. SQL ignores case, so names that differ only by that all get one, and none is mistaken."""
    given = [*names]
    spellings = Counter(map(str.lower, set(given)))
    taken, distinct = set(spellings), list[str]()
    for name in given:
        is_sole = spellings[name.lower()] == 1
        if is_sole and name not in distinct:
            distinct.append(name)
        else:
            numbered = (f"{name}_{number}" for number in count(2 if is_sole else 1))
            distinct.append(next(each for each in numbered if each.lower() not in taken))
            taken.add(distinct[-1].lower())
    return distinct


def quoted(name: str) -> str:
    """An identifier of SQL."""
    return '"' + name.replace('"', '""') + '"'
