"""The source of a service whose containers have random types, of all kinds that can be stored, with random values for them."""

from collections.abc import Callable
from random import Random
from typing import NamedTuple

SECRET = "hunter2"

_HEADER = """
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag, IntEnum, StrEnum
from ipaddress import IPv4Address, IPv6Network
from pathlib import PurePosixPath
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID

import attrs
import msgspec
from pydantic import AnyUrl, BaseModel, SecretStr

from stretto import Cell, List, Map, Service, SortedMap, SortedSet, operation, query

class Colour(StrEnum):
    RED = "red"
    BOND = "007"

class Level(IntEnum):
    LOW = -1
    HIGH = 9

class Rights(Flag):
    READ = 1
    WRITE = 2

@dataclass
class Tree:
    pin: SecretStr
    amount: Decimal
    children: list[Tree]

"""

_PIN = f"SecretStr({SECRET!r})"
_AWARE = ["datetime(2027, 1, 31, 23, 30, 0, 1, UTC)", "datetime(1500, 3, 1, tzinfo=UTC)", "datetime(9999, 12, 31, tzinfo=UTC)"]
_KEYS = {
    "bool": ["False", "True"],
    "int": ["0", "-7", "2**53 + 1", "-(2**63)"],
    "str": ["''", "'007'", "'null'", r"""'a"b\\\n\0é\U0001f600'""", "'2027-01-05'"],
    "bytes": ["b''", r"b'\xff\0\\x41'", "b'plain'"],
    "UUID": ["UUID(int=0)", "UUID(int=2**128 - 2)"],
    "date": ["date(1, 1, 1)", "date(2027, 2, 28)"],
    "datetime": _AWARE,
    "Colour": ["Colour.RED", "Colour.BOND"],
    "Level": ["Level.LOW", "Level.HIGH"],
}
_LEAVES = [
    *_KEYS.items(),
    ("int", ["2**64 - 1", "-1"]),
    ("Annotated[int, msgspec.Meta(ge=0)]", ["0", "5"]),
    ("float", ["0.1", "-1e300", "5e-324", "float('inf')", "2.0"]),
    ("Decimal", ["Decimal('0.10')", "Decimal('-12345678901234567.891')", "Decimal('1E+3')", "Decimal('1E-9')"]),
    ("Decimal", ["Decimal(9)", "Decimal('1E-40')", "Decimal('Infinity')", "Decimal('9' * 38)"]),
    ("datetime", ["datetime(2027, 1, 31, 23, 30)", "datetime(1, 1, 1, 0, 0, 0, 999999)"]),
    ("datetime", ["datetime(2027, 1, 31, 23, 30)", *_AWARE]),
    ("time", ["time(0)", "time(23, 59, 59, 999999)"]),
    ("time", ["time(1)", "time(1, tzinfo=timezone(timedelta(hours=-2)))"]),
    ("timedelta", ["timedelta(0)", "timedelta(microseconds=-1)", "timedelta(days=999999, microseconds=1)"]),
    ("Rights", ["Rights.READ", "Rights.READ | Rights.WRITE"]),
    ("Literal['a', 'b']", ["'a'", "'b'"]),
    ("Literal['a', 1]", ["'a'", "1"]),
    ("int | float", ["9", "100", "0.1"]),
    ("int | str", ["7", "'7'"]),
    ("str | list[SecretStr]", ["'open'", f"[{_PIN}]"]),
    ("Any", ["None", "'7'", "2**63", "[1.5, {'a': True}]"]),
    ("SecretStr", [_PIN]),
    ("SecretStr", [_PIN]),
    ("AnyUrl", ["AnyUrl('https://example.org/a')"]),
    ("PurePosixPath", ["PurePosixPath('/a')"]),
    ("IPv4Address", ["IPv4Address('10.0.0.7')"]),
    ("IPv6Network", ["IPv6Network('2001:db8::/32')"]),
    ("frozendict[str, Decimal]", ["frozendict()", "frozendict(a=Decimal('1.5'))"]),
    ("dict[tuple[int, str], int]", ["{}", "{(1, 'a'): 2}"]),
    ("Tree", [f"Tree({_PIN}, Decimal('1.0'), [Tree({_PIN}, Decimal('0.25'), [])])"]),
]
_FIELD_NAMES = ["at", "unit_price", "Total", "total", "key", "value", "select"]


class Type(NamedTuple):
    """An annotation, and a function that gives the source of a value."""

    annotation: str
    draw: Callable[[], str]


class Store(NamedTuple):
    """A container. `sort`: its class. `items`: the source of the arguments of each call of its method `put_NAME`."""

    name: str
    sort: str
    items: list[str]


class RandomService:
    """`source` defines the service `Typed`. It has the methods `put_NAME` and `all_NAME` for each of its `stores`."""

    def __init__(self, seed: int) -> None:
        self._random = Random(seed)
        self._classes: list[str] = []
        self._unused = self._random.sample(_LEAVES, len(_LEAVES))
        self._declarations: list[str] = []
        self._methods: list[str] = []
        self.stores: list[Store] = []
        self._add_store("List", self._leaf("bytearray", ["bytearray(b'x')"]))  # a result cannot have one beside a dict of other keys
        while self._unused:  # so each seed has every leaf
            sort = self._random.choice(["Map", "SortedMap", "SortedMap", "List", "Cell", "SortedSet"])
            self._add_store(sort, Type("None", lambda: "None") if sort == "SortedSet" else self._type(self._random.randrange(4)))
        service = ["class Typed(Service):", "    def __init__(self) -> None:", *self._declarations, *self._methods]
        self.source = "\n".join([_HEADER, *self._classes, *service, ""])

    def _add_store(self, sort: str, value: Type) -> None:
        name = f"c{len(self.stores):02}"
        key = self._key() if sort in ("Map", "SortedMap", "SortedSet") else Type("int", lambda: "0")
        k, v, container = key.annotation, value.annotation, f"self.{name}"
        declared, write, read = {
            "List": (f"List[{v}]()", f"{container}.append(value)", f"enumerate({container})"),
            "Cell": (f"Cell[{v}]({value.draw()})", f"{container}.value = value", f"[(0, {container}.value)]"),
            "SortedSet": (f"SortedSet[{k}]()", f"{container}.add(key)", f"((key, None) for key in {container})"),
            "SortedMap": (f"SortedMap[{k}, {v}]()", f"{container}[key] = value", f"{container}.items()"),
            "Map": (f"Map[{k}, {v}]()", f"{container}[key] = value", f"((key, {container}[key]) for key in keys if key in {container})"),
        }[sort]
        self._declarations.append(f"        {container} = {declared}")
        self._methods += [
            f"    @operation\n    def put_{name}(self, key: {k}, value: {v}) -> None:\n        {write}",
            f"    @query\n    def all_{name}(self, keys: list[{k}]) -> list[tuple[{k}, {v}]]:\n        return [*{read}]",
        ]
        self.stores.append(Store(name, sort, [f"({key.draw()}, {value.draw()})" for _ in range(self._random.randint(1, 6))]))

    def _leaf(self, annotation: str, values: list[str]) -> Type:
        return Type(annotation, lambda: self._random.choice(values))

    def _key(self) -> Type:
        one, other = (self._leaf(*each) for each in self._random.sample([*_KEYS.items()], 2))
        return self._random.choice([one, one, self._tuple([one, other]), self._many("tuple[{}, ...]", "tuple([{}])", one)])

    def _type(self, depth: int, *, in_record: bool = False) -> Type:
        """A union of models cannot be the field of a record that is no model."""
        if not depth:
            return self._leaf(*self._unused.pop() if self._unused else self._random.choice(_LEAVES))
        match self._random.randrange(9):
            case 0:
                inner = self._type(depth - 1, in_record=in_record)
                return Type(f"{inner.annotation} | None", lambda: self._random.choice(["None", inner.draw()]))
            case 1:
                return self._many(
                    *self._random.choice([("list[{}]", "[{}]"), ("tuple[{}, ...]", "tuple([{}])")]),
                    self._type(depth - 1, in_record=in_record),
                )
            case 2:
                return self._tuple([self._type(depth - 1, in_record=in_record), self._type(0)])
            case 3:
                key, item = self._leaf(*self._random.choice([*_KEYS.items()])), self._type(depth - 1, in_record=in_record)
                pair = Type(f"{key.annotation}, {item.annotation}", lambda: f"{key.draw()}: {item.draw()}")
                return self._many("dict[{}]", "{{{}}}", pair)
            case 4:
                bases = self._random.choice(
                    ["msgspec.Struct, tag=True", "msgspec.Struct, tag=True, array_like=True", *["BaseModel"] * (not in_record)]
                )
                members = [self._record(depth - 1, "", bases), self._record(depth - 1, "", bases)]
                return Type(" | ".join(each.annotation for each in members), lambda: self._random.choice(members).draw())
        return self._record(depth - 1, *self._random.choice(_RECORDS))

    def _many(self, annotation: str, value: str, item: Type) -> Type:
        return Type(
            annotation.format(item.annotation), lambda: value.format(", ".join(item.draw() for _ in range(self._random.randrange(3))))
        )

    def _tuple(self, parts: list[Type]) -> Type:
        return Type(f"tuple[{', '.join(each.annotation for each in parts)}]", lambda: f"({', '.join(each.draw() for each in parts)})")

    def _record(self, depth: int, decorator: str, bases: str) -> Type:
        names = self._random.sample(_FIELD_NAMES, 2)
        fields = {name: self._type(self._random.randint(0, depth), in_record=not bases.startswith("BaseModel")) for name in names}
        name = f"Record{len(self._classes)}"
        lines = [f"{field}: {each.annotation}" for field, each in fields.items()]
        lines.append("fee: NotRequired[Decimal]" if bases == "TypedDict" else "fee: Decimal | None = None")
        if bases.startswith("BaseModel"):
            lines += [f"kind: Literal[{name!r}] = {name!r}", "model_config = {'arbitrary_types_allowed': True, 'allow_inf_nan': True}"]
        elif "omit_defaults" in bases:
            lines += ["state: Colour = Colour.RED", "tags: list[str] = []"]
        self._classes.append(f"{decorator}\nclass {name}({bases}):\n" + "".join(f"    {line}\n" for line in lines))

        def draw() -> str:
            optional = ["fee=Decimal('0.05')", *["team='red'"] * ("extra" in bases)]
            given = [f"{field}={each.draw()}" for field, each in fields.items()] + [
                each for each in optional if self._random.random() < 0.5
            ]
            return f"{name}({', '.join(given)})"

        return Type(name, draw)


_RECORDS = [
    ("@dataclass", ""),
    ("@dataclass(frozen=True, slots=True)", ""),
    ("@attrs.define", ""),
    ("", "NamedTuple"),
    ("", "TypedDict"),
    ("", "BaseModel"),
    ("", "BaseModel, extra='allow'"),
    ("", "msgspec.Struct, frozen=True, rename='camel'"),
    ("", "msgspec.Struct, omit_defaults=True"),
    ("", "msgspec.Struct, array_like=True, omit_defaults=True"),
]
