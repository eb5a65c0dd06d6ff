"""A class with `ordered_dicts` keeps the order of its dicts, and any other class sorts them."""

from collections import OrderedDict
from copy import deepcopy
from dataclasses import dataclass
from typing import Any, TypedDict

import msgspec
import pydantic
import pytest

import stretto
from stretto import Cell, List, Map, OperationFailed, Service, batteries, combine, operation, query
from stretto.client.calls import Calls
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine, newest
from stretto.services.values.declared import has_dicts
from stretto.services.values.ordered import encode_ordered
from stretto.testing import local


@dataclass(frozen=True)
class Line:
    names: dict[int, int]
    open: bool = True


class Packed(msgspec.Struct, frozen=True, array_like=True):
    names: dict[str, int]


class Model(pydantic.BaseModel):
    names: dict[str, int]
    count: int = 0


class Open(pydantic.BaseModel, extra="allow"):
    pass


class Row(TypedDict):
    a: int
    m: int
    z: int


NAMES = {"z": 1, "a": 2, "m": 3}
VALUES = [
    (dict[str, int], NAMES),
    (Any, [{"z": NAMES, "a": None}]),
    (Row, NAMES),
    (Line, Line({3: 0, -1: 0, 2: 0})),
    (Packed, Packed(NAMES)),
    (Model, Model(names=NAMES)),
    (Open, Open(**NAMES)),
]


def store_of(declared, initial, ordered, before=None):
    class Store(Service):
        ordered_dicts = ordered
        previous = before
        version = 2 if before else 1

        def __init__(self):
            self.cell, self.map, self.list = Cell[declared](initial), Map[int, declared](), List[declared]()

        @operation
        def put(self, value: declared) -> None:
            self.map[0] = value
            self.list.insert(0, deepcopy(value))
            self.publish("put", value)

        @query
        def get(self) -> list[declared]:
            return [self.cell.value, self.map[0], self.list[0]]

    return Store


def call(machine, method, *arguments):
    codec = ServiceCodec(type(machine.service))
    return codec.decode(method, machine.execute(codec.encode(method, arguments), 1, 0)[0])


def restarted(machine):
    other = ServiceMachine(type(machine.service))
    other.restore(machine.snapshot())
    assert other.snapshot() == machine.snapshot()
    return other


@pytest.mark.parametrize("ordered", [True, False])
@pytest.mark.parametrize(("declared", "value"), VALUES)
def test_order_survives_a_call_and_a_restart_only_with_the_option(declared, value, ordered):
    machine = newest(store_of(declared, value, ordered))
    call(machine, "put", value)
    for found in call(restarted(machine), "get"):
        assert found == value
        assert (repr(found) == repr(value)) is ordered


@pytest.mark.sampled
@pytest.mark.parametrize("ordered", [True, False])
@pytest.mark.parametrize(("declared", "value"), VALUES)
def test_upgrade_that_changes_the_option_leaves_canonical_bytes(declared, value, ordered):
    machine = ServiceMachine(store_of(declared, value, ordered, store_of(declared, value, not ordered)))
    call(machine, "put", value)
    machine.change_version(2, 1, 0)
    assert call(machine, "get") == call(restarted(machine), "get") == [value] * 3
    call(machine, "put", value)
    assert (repr(call(machine, "get")[1]) == repr(value)) is ordered


def test_events_keep_their_order():
    store = store_of(Model, Model(names={}), True)
    with stretto.connect(store) as cluster, cluster.subscribe("put") as events:
        cluster.call(store.put, Model(names=NAMES))
        assert list(next(events).value["names"]) == list(NAMES)


class Cache(Service):
    ordered_dicts = True

    def __init__(self):
        self.used = Cell[dict[str, int]](dict(NAMES))

    @operation
    def evict(self) -> str:
        oldest = next(iter(self.used.value))
        self.used.value[oldest] = self.used.value.pop(oldest)
        return oldest

    @query
    def peek(self) -> str:
        return self.evict()


def test_a_change_of_the_order_alone_is_a_write():
    cache = local(Cache, check_determinism=True)
    with pytest.raises(OperationFailed, match="is a query and changed"):
        cache.peek()
    assert [cache.evict() for _ in range(4)] == list("zamz")


@pytest.mark.parametrize("wrap", [lambda part: {"a": [part]}, Line, Packed, lambda part: Model.model_construct(names=part)])
def test_sets_are_sorted_and_an_ordered_dict_has_its_own_order(wrap):
    moved = OrderedDict(a=1, b=2)
    moved.move_to_end("a")
    for part, plain in ((moved, {"b": 2, "a": 1}), ({8, 1}, [1, 8])):
        value = wrap(part)
        assert encode_ordered(value) == encode_ordered(wrap(plain))
        assert repr(value) == repr(wrap(part))


def test_option_is_part_of_the_signature():
    ordered, unordered, unset = (newest(store_of(int, 0, option)).signature(1) for option in (True, False, None))
    assert ordered != unordered == unset


def test_client_without_a_configured_class_keeps_the_order_for_an_inherited_method():
    class Ordered(store_of(Row, NAMES, False)):
        ordered_dicts = True

    name, sent = msgspec.msgpack.decode(Calls(lambda: None)._method(Ordered.put).encode([NAMES], {}))
    assert (name, [*sent.items()][:-1], [*sent][-1]) == ("put", [*NAMES.items()], "@caller")


def test_combine_refuses_parts_that_disagree():
    assert local(combine(store_of(int, 0, True), Cache)).evict() == "z"
    with pytest.raises(TypeError, match="Cache has ordered_dicts = True, and Store sorts its dicts"):
        combine(store_of(int, 0, False), Cache)


@pytest.mark.parametrize("battery", [batteries.Counters, batteries.Locks, batteries.Queues, batteries.RateLimits, batteries.Records])
def test_batteries_have_no_dicts_and_combine_with_an_ordered_service(battery):
    types = [declared for method in battery.__stretto_methods__.values() for declared in (method.call_type, method.result_type)]
    types += [container.state_type() for container in battery().__stretto_context__.containers.values()]
    assert not any(map(has_dicts, types))
    assert local(combine(battery, Cache)).evict() == "z"
