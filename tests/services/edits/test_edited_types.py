"""Which edits of stored types are refused."""

from dataclasses import make_dataclass
from decimal import Decimal
from enum import IntEnum
from typing import Any, Literal, NamedTuple

import msgspec
import pytest
from msgspec import defstruct
from pydantic import create_model

from stretto import List, Service, SortedSet, query
from stretto.core.user_code import LossyEdit
from stretto.services.service import ServiceMachine


def machine(container, values=()):
    class App(Service):
        def __init__(self):
            self.items = container()
            for value in values:
                self.items.append(value)

        @query
        def count(self) -> int:
            return len(self.items)

    return ServiceMachine(App)


def load(old, new):
    """Check the state of one machine against the code of another, in the smallest chunks."""
    check, past, cursor = new.user_code.loss_check(old.user_code.layout(1)), old.past(), b""
    while check is not None and cursor is not None:
        chunk, cursor = past.read(cursor, 1)
        if chunk:
            check(chunk)


def data(*names, name="Row"):
    return make_dataclass(name, [(each, str, "") for each in names])


def struct(*names, default="", **options):
    return defstruct("Row", [(each, type(default), default) for each in names], **options)


def model(name, *names):
    return create_model(name, kind=(Literal[name], name), **dict.fromkeys(names, (str, "")))


Row = data("a", "b")


class Tree(msgspec.Struct):
    children: list["Tree"]
    row: Row | None = None


class EditedTree(msgspec.Struct):
    children: list["EditedTree"]
    row: data("a") | None = None


Packed, Sparse = struct("a", "b", array_like=True, tag=True), struct("a", "b", omit_defaults=True)
Pair = NamedTuple("Pair", [("a", int), ("b", int)])  # noqa: UP014
Color, Shifted = IntEnum("Color", "RED BLUE"), IntEnum("Color", "RED GREEN BLUE")
Cat, Dog = model("Cat", "a", "b"), model("Dog", "a", "b")
One, Two = struct("a", "b", tag=1), struct("a", "b", tag=2)
Priced = struct("a", default=10, omit_defaults=True)
Painted = struct("a", default=Color.BLUE, omit_defaults=True)


@pytest.mark.parametrize(
    ("old", "value", "new", "loss"),
    [
        (Row, Row("x", "y"), data("a", "c"), "Row.b would be lost"),
        (dict[int, list[Row | None]], {1: [None, Row("x", "y")]}, dict[int, tuple[data("a") | None, ...]], "Row.b would be lost"),
        (Tree, Tree([Tree([Tree([], Row("x", "y"))])]), EditedTree, "Row.b would be lost"),
        (Packed, Packed("x", "y"), struct("a", array_like=True, tag=True), "Row.b would be lost"),
        (Pair, Pair(1, 2), NamedTuple("Pair", [("b", int), ("a", int)]), "Pair.a would be read as b"),
        (Color, Color.BLUE, Shifted, "Color.BLUE would be read as GREEN"),
        (dict[Color, int], {Color.BLUE: 0}, dict[Shifted, int], "Color.BLUE would be read as GREEN"),
        (Sparse, Sparse("x"), struct("a", "b", default="?"), "Row.b='' would become '\\?'"),
        (Cat | Dog, Dog(b="y"), Cat | model("Dog", "a"), "Dog.b would be lost"),
        (One | Two, Two("x", "y"), One | struct("a", tag=2), "Row.b would be lost"),
    ],
)
def test_a_certain_loss_is_refused(old, value, new, loss):
    with pytest.raises(LossyEdit, match=f"container items, .*{loss}.*undo the edit.*STRETTO_ACCEPT_EDIT="):
        load(machine(List[old], [value]), machine(List[new]))


@pytest.mark.parametrize(
    ("old", "value", "new"),
    [(Pair, Pair(1, 2), NamedTuple("Pair", [("a", int)])), (Row, Row("x", "y"), struct("a", forbid_unknown_fields=True))],
)
def test_no_consent_is_offered_if_the_new_type_rejects_the_lost_field(old, value, new):
    with pytest.raises(LossyEdit, match=r"\.b would be lost.*undo the edit") as refusal:
        load(machine(List[old], [value]), machine(List[new]))
    assert "STRETTO_ACCEPT_EDIT" not in str(refusal.value)


HARMLESS = {
    "added and reordered fields": (Row, Row("x", "y"), data("c", "b", "a", name="Renamed")),
    "renamed with an alias": (Row, Row("x", "y"), struct("a", "c", rename={"c": "b"})),
    "renamed in its position": (Packed, Packed("x", "y"), struct("a", "c", array_like=True, tag=True)),
    "record to dict": (Row, Row("x", "y"), dict[str, Any]),
    "text that equals the field's name": (tuple[str, Row | None], ("b", None), tuple[str, data("a") | None]),
    "key that equals the field's name": (tuple[dict[str, int], list[Row]], ({"b": 1}, []), tuple[dict[str, int], list[data("a")]]),
    "number that equals the member's value": (tuple[int, Color], (2, Color.RED), tuple[int, Shifted]),
    "renamed member": (Color, Color.BLUE, IntEnum("Color", "RED NAVY")),
    "omitted field": (Sparse, Sparse("b"), struct("a")),
    "default that nothing omits": (Sparse, Sparse("x", "y"), struct("a", "b", default="?")),
    "omitted member with another value": (Painted, Painted(), struct("a", default=Shifted.BLUE)),
    "omitted number of another type": (Priced, Priced(), struct("a", default=Decimal("10.00"))),
    "field of another model": (Cat | Dog, Cat(b="y"), Cat | model("Dog", "a")),
    "field of another struct": (One | Two, One("x", "y"), One | struct("a", tag=2)),
}


@pytest.mark.parametrize(("old", "value", "new"), HARMLESS.values(), ids=HARMLESS)
def test_an_edit_that_loses_no_stored_value_is_allowed(old, value, new):
    before, after = machine(List[old], [value]), machine(List[new])
    load(before, after)
    after.restore(before.snapshot())
    assert len(after.service.items) == 1


def test_an_added_field_needs_no_pass_over_the_data():
    code, layout = machine(List[data("a", "b", "c")]).user_code, machine(List[Row]).user_code.layout(1)
    assert (code.loss_check(layout), code.default_check(layout)) == (None, None)


@pytest.mark.parametrize("values", [[2, 1], [1, 1]])
def test_a_list_becomes_a_set_only_if_it_is_sorted_and_distinct(values):
    load(machine(List[int], [1, 2]), machine(SortedSet[int]))
    with pytest.raises(LossyEdit, match="List items would lose"):
        load(machine(List[int], values), machine(SortedSet[int]))


def test_consent_covers_only_the_code_that_it_names(monkeypatch):
    old = machine(List[Row], [Row("x", "y")])
    monkeypatch.setenv("STRETTO_ACCEPT_EDIT", "1")
    with pytest.raises(LossyEdit) as refusal:
        load(old, machine(List[data("a")]))
    monkeypatch.setenv(*str(refusal.value).split()[-1].split("="))
    load(old, machine(List[data("a")]))


@pytest.mark.parametrize("layout", [b"", b"\xc1", msgspec.msgpack.encode([1, {"items": [[7], True, False]}, []])])
def test_a_missing_or_malformed_layout_refuses_nothing(layout):
    assert machine(List[Row]).user_code.loss_check(layout) is None


def test_added_fields_are_allowed_if_the_more_similar_model_of_a_union_does_not_decode():
    card, bank = create_model("Card", number=(str, ...)), create_model("Bank", iban=(str, ...))
    grown = create_model("Bank", __base__=bank, bic=(str, ""), owner=(str, ""), country=(str, ""))
    before, after = machine(List[card | bank | None], [None, bank(iban="DE02")]), machine(List[card | grown | None])
    load(before, after)
    after.restore(before.snapshot())
    assert b"DE02" in after.snapshot()


def test_an_added_field_is_refused_if_values_would_decode_as_a_smaller_model_of_the_union():
    guest = create_model("Guest", name=(str, ...))
    member = create_model("Member", name=(str, ...), points=(int, ...))
    grown = create_model("Member", __base__=member, email=(str, ""))
    with pytest.raises(LossyEdit, match=r"Member\.points would be lost"):
        load(machine(List[guest | member], [member(name="Ada", points=7)]), machine(List[guest | grown]))
