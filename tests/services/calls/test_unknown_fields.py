"""A call fails if the replicas would drop one of its fields, unless the caller has an earlier version."""

import json
from dataclasses import field, make_dataclass
from math import nan
from pathlib import Path
from typing import Annotated, Any, NamedTuple, TypedDict

import msgspec
import pydantic
import pytest

from stretto import Cell, NotActive, Service, combine, operation
from stretto.client.calls import Calls
from stretto.core.cluster_version import Since
from stretto.core.state_machine import FAILURE, encode
from stretto.services.calls.stamps import Stamper
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine, newest

LACKING = "(?i)the replicas lack the field 'quantity' of Order in an argument of place.*restart them"


def dataclass_of(**defaults):
    return make_dataclass("Order", [("item", str), *((name, type(value), field(default=value)) for name, value in defaults.items())])


def struct_of(options=(), **defaults):
    return msgspec.defstruct("Order", [("item", str), *((name, type(value), value) for name, value in defaults.items())], **dict(options))


def array_of(**defaults):
    return struct_of({"array_like": True, "tag": True, "frozen": True}, **defaults)


def model_of(**defaults):
    return pydantic.create_model("Order", item=(str, ...), **{name: (type(value), value) for name, value in defaults.items()})


KINDS = {
    "dataclass": dataclass_of,
    "struct": struct_of,
    "renamed struct": lambda **defaults: struct_of({"rename": "upper", "tag": True, "omit_defaults": True}, **defaults),
    "model": model_of,
    "typed dict": lambda **defaults: TypedDict("Order", {"item": str} | dict.fromkeys(defaults, int), total=False),
    "longer map header": lambda **defaults: dataclass_of(**{f"field_{number}": number for number in range(13)}, **defaults),
}


def places_of(record):
    """Types that hold the record, each with a function that puts an order there."""
    closed = msgspec.defstruct("Closed", [("meta", dict[str, int]), ("order", record)], forbid_unknown_fields=True, tag=True)
    other = msgspec.defstruct("Other", [("meta", record)], tag=True)
    row = msgspec.defstruct("Row", [("order", record)], array_like=True, tag=True)
    pair = NamedTuple("Pair", [("number", int), ("order", record)])  # noqa: UP014
    outer = make_dataclass("Outer", [("weight", float), ("order", record)])
    return {
        "plain": (record, lambda order: order),
        "optional": (Annotated[record | None, msgspec.Meta(title="An order")], lambda order: order),
        "list": (list[record | None], lambda order: [None, order]),
        "dict": (dict[int, list[record]], lambda order: {1: [], 2: [order]}),
        "tuple": (tuple[dict[str, int], record], lambda order: ({"a": 1}, order)),
        "named tuple": (pair, lambda order: pair(1, order)),
        "closed struct": (other | closed, lambda order: closed({"a": 1}, order)),
        "array": (row, row),
        "record": (outer, lambda order: outer(0.5, order)),
    }


def shop(declared, version=1, previous=None, name="Shop"):
    def init(self):
        self.calls = Cell[int](0)

    def place(self, number: int, order: declared) -> str:
        self.calls.value += 1
        return repr(order)

    members = {"__init__": init, "place": operation(place), "version": version} | ({"previous": previous} if previous else {})
    return type(name, (Service,), members)


def call(machine, caller, order):
    codec = ServiceCodec(caller)
    return codec.decode("place", machine.execute(codec.encode("place", (1, order)), 1, 0)[0])


@pytest.mark.sampled
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("place", places_of(int))
def test_only_a_caller_of_an_earlier_version_may_lose_a_field(kind, place):
    short, long = KINDS[kind](), KINDS[kind](quantity=1)
    lacking, (having, put) = places_of(short)[place][0], places_of(long)[place]
    twelve, first = put(long(item="tea", quantity=12)), shop(lacking)
    assert "12" in call(newest(shop(having)), shop(having), twelve)

    for version in (1, 3):
        machine = newest(shop(lacking, version))
        with pytest.raises(NotActive, match=LACKING):
            call(machine, shop(having, version), twelve)
        assert machine.service.calls.value == 0

    second = shop(having, 2, first)
    for machine in (ServiceMachine(first), ServiceMachine(second)):
        with pytest.raises(NotActive, match=r"(?i)'quantity' of Order in an argument of place needs version 2; version 1 is active"):
            call(machine, second, twelve)
        assert "tea" in call(machine, second, put(long(item="tea")))
        assert kind == "typed dict" or "tea" in call(machine, second, put(long(item="tea", quantity=1)))

    with_previous, without = (call(newest(shop(lacking, 2, previous)), shop(having), twelve) for previous in (shop(having), None))
    assert with_previous == without
    assert "quantity" not in without


def test_a_default_is_refused_too_if_the_caller_has_the_active_version():
    long = dataclass_of(quantity=1)
    with pytest.raises(NotActive, match=LACKING):
        call(newest(shop(dataclass_of())), shop(long), long("tea"))


def test_a_batch_goes_on_after_a_refusal():
    long, results = dataclass_of(quantity=1), []
    calls = [ServiceCodec(shop(kind)).encode("place", (1, kind("tea"))) for kind in (long, dataclass_of())]
    newest(shop(dataclass_of())).execute_all(calls, 1, 0, results, [], None)
    assert [result.startswith(FAILURE) for result in results] == [True, False]


@pytest.mark.parametrize("kind", [*KINDS.values(), array_of])
def test_a_caller_may_lack_a_field(kind):
    short = kind()
    assert "tea" in call(newest(shop(kind(quantity=1))), shop(short), short(item="tea"))


def test_a_field_that_the_replicas_would_omit_as_its_default_is_known():
    sent = struct_of(quantity=1)
    assert "quantity=1" in call(newest(shop(struct_of({"omit_defaults": True}, quantity=1, note=""))), shop(sent), sent("tea"))


def test_a_dataclass_may_become_a_model():
    first, model = shop(dataclass_of(quantity=1)), model_of(quantity=1)
    assert call(ServiceMachine(first), shop(model, 2, first), model(item="tea")) == "Order(item='tea', quantity=1)"


def test_a_model_in_a_union_is_checked_as_the_member_that_decodes_it():
    gift, long = pydantic.create_model("Gift", paper=(str, ...), quantity=(int, ...)), model_of(quantity=1)
    machine, caller = newest(shop(gift | model_of() | None)), shop(gift | long | None)
    assert "quantity=2" in call(machine, caller, gift(paper="red", quantity=2))
    assert call(machine, caller, None) == "None"
    with pytest.raises(NotActive, match=LACKING):
        call(machine, caller, long(item="tea", quantity=12))


class Tree(msgspec.Struct):
    children: list[Tree]


class LabelledTree(msgspec.Struct, omit_defaults=True):
    children: list[LabelledTree]
    label: str = ""


def test_a_field_is_found_deep_within_a_recursive_type():
    with pytest.raises(NotActive, match="'label' of Tree"):
        call(newest(shop(Tree)), shop(LabelledTree), LabelledTree([LabelledTree([LabelledTree([], "leaf")])]))


def test_the_fields_of_a_subclass_are_not_sent():
    short = dataclass_of()
    gift = make_dataclass("Gift", [("paper", str)], bases=(short,))
    with pytest.warns(UserWarning, match="'paper' of an argument is lost"):
        assert call(newest(shop(dataclass_of(quantity=1))), shop(short), gift("tea", "red")) == "Order(item='tea', quantity=1)"


@pytest.mark.parametrize("kind", [dataclass_of, array_of])
def test_cluster_version_5_drops_the_field(kind):
    long, machine = kind(quantity=1), newest(shop(kind()))
    machine.set_cluster_version(5)
    assert call(machine, shop(long), long("tea", 12)) == "Order(item='tea')"


def test_a_call_of_an_earlier_release_loses_its_field_if_it_could_have_had_a_stamp():
    machine = newest(shop(tuple[array_of(), dataclass_of() | None]))
    row, order = array_of(quantity=1)("tea", 12), dataclass_of(quantity=1)("milk", 12)
    assert machine.execute(encode(("place", 1, (row, order))), 1, 0)[0] == encode("(Order(item='tea'), Order(item='milk'))")
    assert machine.execute(encode(("place", 1, (row, None))), 1, 0)[0].startswith(FAILURE)


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("place", ["plain", "list", "dict", "named tuple", "closed struct", "array"])
def test_a_call_with_only_array_like_records_never_loses_a_field(place, version):
    long = array_of(quantity=1)
    lacking, (having, put) = places_of(array_of())[place][0], places_of(long)[place]
    assert "12" in call(newest(shop(having, version)), shop(having), put(long("tea", 12)))
    with pytest.raises(NotActive, match="the replicas lack the field at position 2 of Order"):
        call(newest(shop(lacking, version)), shop(having), put(long("tea", 12)))


def test_a_key_of_a_dict_never_loses_a_field():
    long = array_of(quantity=1)
    with pytest.raises(NotActive, match="position 2 of Order"):
        call(newest(shop(dict[array_of(), int])), shop(dict[long, int]), {long("tea", 12): 1})


class Key(msgspec.Struct, frozen=True):
    number: int


KEYED = {
    "key": lambda record: (dict[record, int], lambda order: {order: 1}),
    "tuple in a key": lambda record: (dict[tuple[int, record], int], lambda order: {(1, order): 1}),
    "value": lambda record: (list[dict[Key, record]], lambda order: [{Key(1): order, Key(2): order}]),
    "beside": lambda record: (tuple[record, dict[Key, int]], lambda order: (order, {Key(1): 1})),
}


@pytest.mark.parametrize("place", KEYED.values(), ids=KEYED)
def test_a_dict_with_records_as_keys_is_searched(place):
    def ordered(record, version=1):
        return type("Ordered", (shop(place(record)[0], version),), {"ordered_dicts": True})

    short, long = struct_of({"frozen": True}), struct_of({"frozen": True}, quantity=1)
    twelve = place(long)[1](long("tea", 12))
    assert call(newest(ordered(long)), ordered(long), twelve) == repr(twelve)
    assert call(newest(ordered(short, 2)), ordered(long), twelve) == repr(place(short)[1](short("tea")))
    with pytest.raises(NotActive, match=LACKING):
        call(newest(ordered(short)), ordered(long), twelve)


def test_an_array_like_record_follows_the_versions_if_another_record_has_the_stamp():
    long, other = array_of(quantity=1), dataclass_of()
    first = shop(tuple[array_of(), other])
    second = shop(tuple[long, other], 2, first)
    assert "tea" in call(ServiceMachine(first), second, (long("tea"), other("milk")))
    with pytest.raises(NotActive, match="needs version 2"):
        call(ServiceMachine(first), second, (long("tea", 12), other("milk")))
    assert "12" not in call(newest(shop(tuple[array_of(), other], 3)), second, (long("tea", 12), other("milk")))


@pytest.mark.parametrize("declared", [dict[str, str], dict[str, Any], Any, struct_of({"forbid_unknown_fields": True})])
def test_the_method_never_sees_the_stamp(declared):
    short = dataclass_of()
    assert call(newest(shop(declared)), shop(short), short("tea")) in ("{'item': 'tea'}", "Order(item='tea')")


def test_data_is_not_taken_for_a_stamp():
    data = {"@caller": [b"1234", 1, 1, {}], "call": ServiceCodec(shop(dataclass_of())).encode("place", (1, {"item": "tea"}))}
    assert call(newest(shop(dict[str, Any])), shop(dict[str, Any]), data) == repr(data)


def test_a_caller_may_be_two_versions_ahead():
    longest, first = dataclass_of(quantity=1, weight=nan), shop(dataclass_of())
    second = shop(dataclass_of(quantity=1), 2, first)
    third = shop(longest, 3, second)
    assert call(ServiceMachine(first), third, longest("tea")) == "Order(item='tea')"
    assert call(newest(second), third, longest("tea", 12)) == "Order(item='tea', quantity=12)"
    with pytest.raises(NotActive, match="'weight'"):
        call(newest(second), third, longest("tea", weight=0.5))


def test_a_default_counts_only_if_all_new_fields_of_that_name_have_it():
    line, order, first = dataclass_of(quantity=1), struct_of(quantity=0), shop(tuple[dataclass_of(), struct_of()])
    with pytest.raises(NotActive):
        call(ServiceMachine(first), shop(tuple[line, order], 2, first), (line("tea", 0), order("tea", 0)))


class Other(Service):
    pass


@pytest.mark.parametrize(
    "whole_of",
    [
        lambda part: combine(part, Other, version=2),
        lambda part: type("App", (part,), {"version": 2}),
        lambda part: type("App", (part,), {"version": 2, "place": shop(dataclass_of()).place}),
        lambda part: type("Shop", (part,), {"version": 2}),
        lambda part: type("Shop", (part,), {"version": 2, "place": shop(dataclass_of()).place}),
        lambda part: shop(dataclass_of(), 2, name="App"),
    ],
    ids=["combine", "subclass", "override", "subclass of the same name", "override of the same name", "stub"],
)
def test_a_caller_with_only_a_part_of_the_service_never_loses_a_field(whole_of):
    short, long = dataclass_of(), dataclass_of(quantity=1)
    machine = newest(whole_of(shop(short)))
    assert call(machine, shop(short), short("tea")) == "Order(item='tea')"
    with pytest.raises(NotActive, match=LACKING):
        call(machine, shop(long), long("tea", 12))


def test_an_old_caller_of_the_whole_service_may_lose_a_field():
    short, long = dataclass_of(), dataclass_of(quantity=1)
    successors = {
        combine(shop(long), Other): combine(shop(short), Other, version=2),
        type("App", (shop(long),), {}): type("App", (shop(short),), {"version": 2}),
    }
    for caller, service in successors.items():
        assert call(newest(service), caller, long("tea", 12)) == "Order(item='tea')"


@pytest.mark.parametrize("caller", ["App", "Shop", "Store"])
def test_replicas_with_equal_signatures_agree_after_a_base_class_is_renamed_or_merged(caller):
    short, long = dataclass_of(), dataclass_of(quantity=1)
    services = [*(type("App", (shop(short, name=base),), {"version": 2}) for base in ("Shop", "Store")), shop(short, 2, name="App")]
    operation = ServiceCodec(shop(long, name=caller)).encode("place", (1, long("tea", 12)))
    assert len({newest(service).signature(2) for service in services}) == 1
    assert len({newest(service).execute(operation, 1, 0)[0] for service in services}) == 1


@pytest.mark.parametrize("version", [1, 2])
def test_a_client_without_a_configured_class_calls_as_the_whole_if_it_has_imported_that(version):
    part = shop(dataclass_of())
    whole = combine(part, Other, version=version)
    assert Calls(lambda: None)._method(part.place) is whole.__stretto_methods__["place"]


def test_a_dict_for_a_union_with_any_gets_no_stamp():
    service = shop(dataclass_of() | Any)
    assert b"@caller" not in ServiceCodec(service).encode("place", (1, {"theme": "dark"}))


@pytest.mark.parametrize("is_edited", [False, True])
def test_replicas_take_the_stamp_out_of_a_union_with_any(is_edited):
    """A caller of release 0.7 stamps such a dict as if it were the record."""
    service, caller = shop(dataclass_of() | Any), shop((dataclass_of(quantity=1) if is_edited else dataclass_of()) | Any)
    method, codec = caller.__stretto_methods__["place"], ServiceCodec(service)
    sent = Stamper(method.legacy_records, method.call_type, (), method.origin).add(method.encode((1, {"theme": "dark"}), {}))
    machine = newest(service)
    assert codec.decode("place", machine.execute(sent, 1, 0)[0]) == call(machine, service, {"theme": "dark"})
    machine.set_cluster_version(Since.NO_RECORDS_IN_ANY - 1)
    assert (b"the replicas lack" if is_edited else b"@caller") in machine.execute(sent, 1, 0)[0]


def recorded_calls():
    """By name: the replicas' service, the caller's service, and its argument."""
    short, long, model, row = dataclass_of(), dataclass_of(quantity=1), model_of(quantity=1), array_of(quantity=1)
    first = shop(short)
    return {
        "same code": (first, first, short("tea")),
        "edited caller": (first, shop(long), long("tea", 12)),
        "later caller with the default": (first, shop(long, 2, first), long("tea")),
        "later caller with a value": (first, shop(long, 2, first), long("tea", 12)),
        "earlier caller": (shop(short, 2), shop(long), long("tea", 12)),
        "part": (combine(first, Other, version=2), shop(long), long("tea", 12)),
        "models in a list": (shop(list[model_of()]), shop(list[model]), [model(item="tea"), model(item="milk")]),
        "record for a dict": (shop(dict[str, str]), first, short("tea")),
        "array": (shop(array_of()), shop(row), row("tea", 12)),
    }


RECORDED = json.loads(Path(__file__).with_name("stamped_calls.json").read_text("utf-8"))
"""Calls of release 0.7 in hexadecimal, with their results. Logs hold such calls, so never record them again."""


@pytest.mark.parametrize("name", RECORDED)
def test_a_recorded_call_keeps_its_bytes_and_its_result(name):
    (service, caller, order), sent = recorded_calls()[name], bytes.fromhex(RECORDED[name]["call"])
    assert ServiceCodec(caller).encode("place", (1, order)) == sent
    expected = RECORDED[name]["result"]  # a failure is a list
    assert newest(service).execute(sent, 1, 0)[0] == (FAILURE if isinstance(expected, list) else b"") + encode(expected)
