"""A record is sent with the fields that msgspec would leave out: a default that only its class has, or a private field of attrs."""

import json
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import attrs
import msgspec
import pytest
from pydantic import BaseModel, computed_field

from stretto import Cell, OperationFailed, Service, operation, query
from stretto.core.cluster_version import Since
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.services.values.json import JsonType
from stretto.services.values.omitted_fields import with_all_fields


@dataclass(frozen=True)
class Payment:
    amount: int
    kind: str = "charge"


@dataclass(frozen=True)
class Refund(Payment):
    kind: str = field(default="refund", init=False)


@attrs.frozen
class Account:
    name: str
    _balance: int = 0


class Batch(msgspec.Struct, frozen=True):
    payments: list[Payment]


class Report(BaseModel, frozen=True, extra="allow"):
    batch: Any


REFUND, ACCOUNT = {"amount": 5, "kind": "refund"}, {"name": "Ada", "_balance": 7}


class Bank(Service):
    def __init__(self) -> None:
        self.last = Cell[Refund](Refund(5))

    @operation
    def book(self, payments: dict[str, list[Payment]], account: Account, note: Any) -> str:
        return repr((payments, account, note))

    @operation
    def payments(self) -> Batch:
        return Batch([Refund(5), Payment(6)])

    @operation
    def account(self) -> Account:
        return Account("Ada", 7)

    @operation
    def untyped(self) -> dict:
        return {"all": (Refund(5), Account("Ada", 7))}

    @operation
    def report(self) -> Report:
        return Report(batch=Batch([Refund(5)]), late=Refund(5))

    @query
    def stored(self) -> Any:
        return self.last.value

    @operation
    def announce(self) -> None:
        self.publish("one", Refund(5))
        self.publish("all", {"all": [Batch([Refund(5)]), Account("Ada", 7)]})

    @operation
    def cycle(self) -> Any:
        items: list[Any] = []
        items.append(items)
        return items


class OrderedBank(Bank):
    ordered_dicts = True


both_orders = pytest.mark.parametrize("service", [Bank, OrderedBank])


def call(service, cluster_version, method, *arguments):
    """Return the result and the events."""
    machine, codec = ServiceMachine(service), ServiceCodec(service)
    machine.set_cluster_version(cluster_version)
    result = codec.decode(method, machine.execute(codec.encode(method, arguments), 1, 0)[0])
    return result, [msgspec.msgpack.decode(event) for _, event in machine.events]


@pytest.mark.filterwarnings("error")
@both_orders
def test_argument_has_all_fields_in_any_cluster_version(service):
    arrived, _ = call(service, 1, "book", {"today": [Refund(5), Payment(7)]}, Account("Ada", 7), Refund(5))
    assert arrived == repr(({"today": [Payment(5, "refund"), Payment(7)]}, Account("Ada", 7), REFUND))


@pytest.mark.parametrize(
    ("method", "before", "after"),
    [
        ("payments", Batch([Payment(5), Payment(6)]), Batch([Payment(5, "refund"), Payment(6)])),
        ("account", Account("Ada", 0), Account("Ada", 7)),
        ("untyped", {"all": [{"amount": 5}, {"name": "Ada"}]}, {"all": [REFUND, ACCOUNT]}),
        ("report", Report(batch={"payments": [{"amount": 5}]}, late={"amount": 5}), Report(batch={"payments": [REFUND]}, late=REFUND)),
        ("stored", {"amount": 5}, REFUND),
    ],
)
@both_orders
def test_result_has_all_fields_only_from_its_cluster_version_on(service, method, before, after):
    assert call(service, Since.COMPLETE_RESULTS, method)[0] == after
    assert call(service, Since.COMPLETE_RESULTS - 1, method)[0] == before


@both_orders
def test_event_has_all_fields_only_from_its_cluster_version_on(service):
    assert call(service, Since.COMPLETE_RESULTS, "announce")[1] == [REFUND, {"all": [{"payments": [REFUND]}, ACCOUNT]}]
    assert call(service, Since.COMPLETE_RESULTS - 1, "announce")[1] == [
        {"amount": 5},
        {"all": [{"payments": [{"amount": 5}]}, {"name": "Ada"}]},
    ]


def test_result_of_an_indirect_subclass_keeps_its_default():
    @dataclass(frozen=True)
    class Base:
        kind: str = field(default="base", init=False)

    class Middle(Base):
        pass

    class Leaf(Middle):
        kind = "leaf"

    class Tree(Service):
        @operation
        def nodes(self) -> list[Base]:
            return [Base(), Leaf()]

    assert [node.kind for node in call(Tree, Since.COMPLETE_RESULTS, "nodes")[0]] == ["base", "leaf"]


@pytest.mark.thorough
@both_orders
def test_result_that_holds_itself_fails(service):
    with pytest.raises(OperationFailed, match="RecursionError"):
        call(service, Since.COMPLETE_RESULTS, "cycle")


@pytest.mark.filterwarnings("error")
def test_completed_model_keeps_its_kinds_of_collections():
    class Line(NamedTuple):
        refund: Refund
        times: int

    class Invoice(BaseModel):
        line: Line
        refunds: tuple[Refund, ...]

        @computed_field
        def total(self) -> int:
            return self.line.refund.amount * self.line.times

    invoice = Invoice(line=Line(Refund(5), 2), refunds=(Refund(5),))
    assert with_all_fields(invoice).model_dump() == invoice.model_dump()


def test_set_of_records_with_a_private_field_is_sorted():
    @attrs.frozen(order=True)
    class Key:
        _number: int

    assert with_all_fields({Key(number) for number in range(9)}) == [{"_number": number} for number in range(9)]


def test_field_that_is_a_property_is_not_assigned():
    @dataclass(frozen=True)
    class Taxed(Refund):
        tax: int = field(init=False)

    Taxed.tax = property(lambda self: 1)
    assert msgspec.to_builtins(with_all_fields(Taxed(5))) == {**REFUND, "tax": 1}


def test_json_result_has_all_fields():
    assert json.loads(JsonType(tuple[Refund, Account]).to_json((Refund(5), Account("Ada", 7)))) == [REFUND, ACCOUNT]
