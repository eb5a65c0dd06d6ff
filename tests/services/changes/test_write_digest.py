"""The write digest is a function of the data alone, the same in C and in Python, and never changes."""

import dataclasses
import enum
import zlib
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from itertools import pairwise
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

import msgspec
import pydantic
import pytest

from stretto import Cell, List, Map, Service, SortedMap, SortedSet, Timer, Timers, combine, operation
from stretto.batteries.locks import Locks
from stretto.batteries.records import Records
from stretto.core.state_machine import FAILURE
from stretto.core.write_digest import DIGEST_MASK
from stretto.services import containers
from stretto.services.changes import write_digest
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine, newest


@pytest.fixture(params=["C", "Python"], autouse=True)
def _twin(request, monkeypatch):
    if request.param == "Python":
        monkeypatch.setattr(write_digest, "_changes", write_digest.changes)
        monkeypatch.setattr(write_digest, "_sum_of", write_digest.sum_of)
    elif write_digest._changes is write_digest.changes:
        pytest.skip("the extension is not compiled")


class Colour(enum.StrEnum):
    RED = "red"


class Point(NamedTuple):
    x: int
    y: float


class Frozen(msgspec.Struct, frozen=True):
    name: str
    sizes: tuple[int, ...] = ()


@dataclasses.dataclass
class Order:
    item: str
    tags: dict[str, int]
    count: int = 0


class Model(pydantic.BaseModel):
    zone: str
    amount: Decimal = Decimal("1.50")


class Index:
    """An integer that is no `int`, as those of numpy."""

    def __index__(self):
        return 0

    def __ge__(self, other):
        return other <= 0


def machine_of(**makers):
    """A machine with these containers. Its `run(script)` executes `script(service)` as an operation, and returns the undo data."""
    scripts = []

    class Scripted(Service):
        def __init__(self) -> None:
            for name, make in makers.items():
                setattr(self, name, make(self))

        @operation
        def run(self) -> None:
            scripts[-1](self)

        def _fire(self, key: Any) -> None:
            pass

    machine, call = ServiceMachine(Scripted), ServiceCodec(Scripted).encode("run")

    def run(script):
        scripts.append(script)
        result, undo = machine.execute(call, 10**9, 0)
        assert not result.startswith(FAILURE), result
        return () if undo is None else (undo,)

    machine.run = run
    return machine


def total(machine):
    return machine.write_digester().total() & DIGEST_MASK


def change_by(machine, script):
    """The change of the digest, which must be the same by the undo data, by the state, and after a restart."""
    before = total(machine)
    [change] = machine.write_digester().changes([machine.run(script)])
    assert (before + change) & DIGEST_MASK == total(machine)
    machine.restore(machine.snapshot())
    assert (before + change) & DIGEST_MASK == total(machine)
    return change


NOON = datetime(2026, 1, 2, 12, 0, 0, 5, tzinfo=timezone(timedelta(hours=2)))

VALUES = {
    "none": (int | None, None, 0x00265846),
    "bool": (bool, True, 0x15F48657),
    "ints": (tuple[int, ...], (0, 127, 128, 255, 256, 65_536, 2**32, 2**64 - 1, -1, -(2**63)), 0x0D7AC363),
    "float": (float, -0.0, 0x124A6EF5),
    "nan": (float, float("nan"), 0x083C242E),
    "text": (str, "grüß " * 20, 0x0B6A2809),
    "bytes": (bytes, bytes(range(256)), 0x2D445E4A),
    "decimal": (Decimal, Decimal("1.10"), 0x1282A4BF),
    "uuid": (UUID, UUID(int=7), 0x357532A7),
    "times": (tuple[datetime, date, time, timedelta], (NOON, date(2026, 1, 2), time(3, 4), timedelta(seconds=1.5)), 0x0B8F9768),
    "enum": (Colour, Colour.RED, 0x00F8C9B2),
    "named tuple": (Point, Point(1, 2), 0x20652298),
    "frozen struct": (Frozen, Frozen("a", (1,)), 0x2C753497),
    "list": (list[int], [2, 1], 0x2E39B403),
    "dict": (dict[int, str], {2: "b", 1: "a"}, 0x0B239832),
    "any": (Any, {"b": [1.5], "a": None}, 0x37875273),
    "dataclass": (Order, Order("tea", {"z": 1, "a": 2}), 0x3D3667E6),
    "model": (Model, Model(zone="b"), 0x123EE496),
}
"""Each with the digest of a map that holds it. Replicas store these numbers, so they must never change."""

KEYS = {
    "bool": (bool, False, 0x171FF620),
    "int": (int, -5, 0x138251D4),
    "text": (str, "k", 0x31951E1F),
    "bytes": (bytes, b"k", 0x39D5CAA8),
    "uuid": (UUID, UUID(int=7), 0x1A5269CB),
    "date": (date, date(2026, 1, 2), 0x2BE7BA78),
    "datetime": (datetime, NOON, 0x29C40A6C),
    "enum": (Colour, Colour.RED, 0x2BE2FB38),
    "tuple": (tuple[str, int], ("k", 1), 0x1D6D84CA),
}

CONTAINERS = {
    "Map": (lambda _: Map[int, str](), lambda held: (held.update({1: "a", 2: "b"}), held.pop(1)), 0x13B844F2),
    "SortedMap": (lambda _: SortedMap[int, list[int]](), lambda held: held.setdefault(1, []).append(2), 0x3460DD2E),
    "SortedSet": (lambda _: SortedSet[int](), lambda held: (held.update([1, 2, 3]), held.remove(2)), 0x211B8B31),
    "List": (lambda _: List[int](), lambda held: (held.extend([3, 1, 2]), held.sort(), held.pop(0)), 0x27DCF14F),
    "List of records": (lambda _: List[Order](), lambda held: held.insert(0, Order("tea", {})), 0x1B89629A),
    "Cell": (lambda _: Cell[int](1), lambda held: setattr(held, "value", 2), 0x35FC29DF),
    "Cell of a list": (lambda _: Cell[list[int]]([]), lambda held: held.value.append(1), 0x23E6C76E),
    "Timers": (lambda app: Timers[str](app._fire), lambda held: (held.start("a", 1, 2), held.update(b=Timer(at_ns=5))), 0x12335C4F),
}


@pytest.mark.parametrize("name", VALUES)
def test_the_digest_of_each_kind_of_value_is_pinned(name):
    kind, value, recorded = VALUES[name]
    assert change_by(machine_of(held=lambda _: Map[int, kind]()), lambda app: app.held.update({1: value})) == recorded


@pytest.mark.parametrize("name", KEYS)
def test_the_digest_of_each_kind_of_key_is_pinned(name):
    kind, key, recorded = KEYS[name]
    assert change_by(machine_of(held=lambda _: Map[kind, int]()), lambda app: app.held.update({key: 1})) == recorded


@pytest.mark.parametrize("name", CONTAINERS)
def test_the_digest_of_each_container_is_pinned(name):
    make, script, recorded = CONTAINERS[name]
    assert change_by(machine_of(held=make), lambda app: script(app.held)) == recorded


@pytest.mark.parametrize(
    "value", [0, 127, 128, 255, 256, 65_535, 65_536, 2**32 - 1, 2**32, 2**63, -1, "", "x" * 31, "x" * 32, "é", "x" * 99]
)
def test_the_digest_is_as_the_manual_specifies(value):
    machine = machine_of(pairs=lambda _: Map[str, int | str](), line=lambda _: List[int | str](), cell=lambda _: Cell[int | str](value))
    machine.run(lambda app: (app.pairs.update(k=value), app.line.append(value)))
    stored = msgspec.msgpack.encode(value)
    items = [b"pairs\xa1k" + stored, b"line\xc1" + stored, b"line" + stored + b"\xc1", b"cell\xc0" + stored]
    assert total(machine) == sum(zlib.crc32(item) ** 2 // 2**16 for item in items) % 2**30


def random_change(random, app):
    key, number, line = random.randrange(6), random.randrange(300), random.choice([app.line, app.orders])
    item = number if line is app.line else Order("tea", {}, number)
    index = random.randrange(-len(line), len(line)) if line else None
    changes = [
        lambda: app.pairs.update({key: number}),
        lambda: app.pairs.pop(key, None),
        lambda: app.lists.setdefault(key, []).append(number),
        lambda: app.members.add(key),
        lambda: app.members.discard(key),
        lambda: app.timers.start(key, number),
        lambda: setattr(app.cell, "value", number),
        lambda: line.extend([item, item]),
        lambda: line.insert(key - 3, item),
        lambda: line and line.pop(index),
        lambda: line and line.__setitem__(index, item),
        lambda: line.__delitem__(slice(key, None, 2)),
        lambda: app.orders and setattr(app.orders[-1], "count", number),
        lambda: key or random.choice([line, app.pairs, app.lists, app.members, app.timers]).clear(),
    ]
    random.choice(changes)()


@pytest.mark.parametrize("seed", range(4))
def test_the_changes_of_random_entries_add_up_to_the_digests_of_their_states(seed, monkeypatch):
    monkeypatch.setattr(containers, "LARGE", 3 if seed % 2 else 100)
    monkeypatch.setattr(containers, "_MAX_POPS", seed)
    machine = machine_of(
        pairs=lambda _: Map[int, int](),
        lists=lambda _: SortedMap[int, list[int]](),
        members=lambda _: SortedSet[int](),
        timers=lambda app: Timers[int](app._fire),
        cell=lambda _: Cell[int](0),
        line=lambda _: List[int](),
        orders=lambda _: List[Order](),
    )
    random = Random(seed)
    for _ in range(25):
        totals, entries = [total(machine)], []
        for _ in range(random.randrange(1, 5)):
            calls = range(random.randrange(3))
            entries.append(sum((machine.run(lambda app: [random_change(random, app) for _ in range(4)]) for _ in calls), ()))
            totals.append(total(machine))
        state = machine.snapshot()
        assert machine.write_digester().changes(entries) == [(new - old) & DIGEST_MASK for old, new in pairwise(totals)]
        assert machine.snapshot() == state
        if random.random() < 0.3:
            for undo in reversed(entries[-1]):
                machine.undo(undo)
            assert total(machine) == totals[-2]


def test_other_data_has_another_digest():
    crc_ended = [data + zlib.crc32(data).to_bytes(4, "little") for data in (b"one", b"other")]
    scripts = [
        lambda app: None,
        lambda app: app.one.update({1: b"a", 2: b"b"}),
        lambda app: app.one.update({1: b"b", 2: b"a"}),
        lambda app: app.other.update({1: b"a", 2: b"b"}),
        *(lambda app, value=value: app.one.update({1: value}) for value in crc_ended),
        *(lambda app, items=items: app.line.extend(items) for items in ([1], [1, 1], [1, 2], [2, 1])),
    ]
    makers = {"one": lambda _: Map[int, bytes](), "other": lambda _: Map[int, bytes](), "line": lambda _: List[int]()}
    assert len({change_by(machine_of(**makers), script) for script in scripts}) == len(scripts)


def test_an_index_that_is_no_int_is_digested():
    machine = machine_of(line=lambda _: List[int]())
    assert change_by(machine, lambda app: (app.line.append(1), app.line.pop(Index()))) == 0


def test_a_value_without_an_encoding_raises_nothing():
    machine = machine_of(cell=lambda _: Cell[int](0))
    machine.service.cell.restore(object())
    assert change_by(machine, lambda app: setattr(app.cell, "value", 1))


def test_a_value_that_is_too_deep_for_the_present_stack_has_its_digest():
    deep = ()
    for _ in range(3_000):
        deep = (deep,)
    assert write_digest._sum_of(0, [(None, deep)]) == write_digest._sum_of(0, [(None, msgspec.Raw(b"\x91" * 3_000 + b"\x90"))])


def test_the_work_grows_linearly_with_the_changes_and_not_with_the_list(monkeypatch):
    machine, encoded = machine_of(line=lambda _: List[int]()), []
    machine.run(lambda app: app.line.extend(range(2_000)))
    entry = machine.run(lambda app: [app.line.insert(0, app.line.pop()) for _ in range(50)])
    monkeypatch.setattr(write_digest, "encode", lambda value: encoded.append(value) or b"")
    write_digest.changes(machine.write_digester()._covered, [entry], None, [])
    assert len(encoded) == 100 * 6


def test_only_the_class_of_the_active_version_decides_whether_there_is_a_digest():
    class Orders(Service):
        @operation
        def place(self) -> None:
            pass

    old = combine(Locks, Records)
    new = combine(Locks, Records, Orders, version=old.version + 1, previous=old)
    assert newest(old).write_digester() is None
    assert ServiceMachine(new).write_digester() is None
    assert newest(new).write_digester() is not None
