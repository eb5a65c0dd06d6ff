"""A service in editions, for each kind of record and each edit that needs only a stop and start."""

from string import Template

KINDS = {
    "dataclass": ("@dataclass\nclass Row:", "field(default_factory={})"),
    "frozen dataclass": ("@dataclass(frozen=True)\nclass Row:", "field(default_factory={})"),
    "dataclass with slots": ("@dataclass(slots=True)\nclass Row:", "field(default_factory={})"),
    "attrs": ("import attrs\n@attrs.define\nclass Row:", "attrs.Factory({})"),
    "attrs without slots": ("import attrs\n@attrs.define(slots=False)\nclass Row:", "attrs.Factory({})"),
    "struct": ("class Row(Struct):", "msgspec.field(default_factory={})"),
    "frozen struct": ("class Row(Struct, frozen=True):", "msgspec.field(default_factory={})"),
    "array_like struct": ("class Row(Struct, array_like=True):", "msgspec.field(default_factory={})"),
    "omit_defaults struct": ("class Row(Struct, omit_defaults=True):", "msgspec.field(default_factory={})"),
    "model": ("import pydantic\nclass Row(pydantic.BaseModel):", "pydantic.Field(default_factory={})"),
    "named tuple": ("class Row(NamedTuple):", "({})()"),
    "typed dict": ("class Row(TypedDict, total=False):", "({})()"),
}
"""By kind: the head of the class, and how it spells a default factory."""

_SOURCE = Template("""\
import enum, msgspec, uuid
from dataclasses import dataclass, field
from decimal import Decimal
from typing import NamedTuple, TypedDict
from msgspec import Struct
from stretto import Cell, List, Map, Service, SortedMap, operation, query

Color = enum.IntEnum("Color", "RED BLUE")

$head
    total: int
    color: Color
    # fields

class Box(Struct):
    rows: dict[int, list[Row | None]]

class App(Service):
    # options
    def __init__(self) -> None:
        self.rows = Map[int, Row]()
        self.boxes = List[Box]()
        self.first = Cell[tuple[Row, ...]]((Row(total=0, color=Color.RED),))
        # containers

    @operation
    def make(self, key: int) -> None:
        self.put(key, Row(total=key, color=Color.BLUE))

    @operation
    def put(self, key: int, row: Row) -> None:
        self.rows[key] = row
        self.boxes.append(Box({key: [row, None]}))

    @operation
    def take(self, key: int) -> Row:
        return self.rows[key]

    @query
    def has(self, key: int) -> bool:
        return self.rows.get(key) is not None

    @query
    def show(self, key: int) -> tuple[Row, list[Box], tuple[Row, ...]]:
        return self.rows[key], self.boxes[:], self.first.value
    # methods
""")


def source_of(kind):
    return _SOURCE.substitute(head=KINDS[kind][0])


def with_field(source, declaration):
    return source.replace("# fields", f"{declaration}\n    # fields")


def edits_of(kind):
    """By name, the source after each safe edit."""
    source, factory = source_of(kind), KINDS[kind][1].format
    edits = {
        "text": with_field(source, 'note: str = ""'),
        "None": with_field(source, "note: str | None = None"),
        "int for a float": with_field(source, "discount: float = 0"),
        "int for a Decimal": with_field(source, "discount: Decimal = 0"),
        "factory": with_field(source, f"tags: list[str] = {factory('list')}"),
        "factory of ints for floats": with_field(source, f"rates: tuple[float, ...] = {factory('lambda: (1, 2)')}"),
        "enum member": source.replace("RED BLUE", "RED BLUE GREEN"),
        "wider type": source.replace("total: int", "total: float"),
        "container": source.replace("# containers", "self.more = Cell[Row](Row(total=1, color=Color.RED))"),
        "sorted map": source.replace("= Map[", "= SortedMap["),
        "method": source.replace("# methods", "@query\n    def count(self) -> int: return len(self.rows)"),
    }
    if kind not in ("array_like struct", "named tuple"):
        edits["order"] = source.replace("total: int\n    color: Color", "color: Color\n    total: int")
    return edits
