"""`Reader` shows stored bytes by their description alone. tests/cli/test_all_types.py compares it with the service's own values."""

from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import PurePosixPath
from typing import Any, Literal, NamedTuple

import msgspec
import pytest
from msgspec.msgpack import encode
from pydantic import AnyUrl, BaseModel, SecretStr

from stretto import Service, operation
from stretto.services.codec import ServiceCodec
from stretto.services.edits.describing import describe_methods, describe_type
from stretto.services.reader import MASK, Reader
from stretto.services.values.encoding import encode_value
from stretto.services.values.models import adapt

PIN = SecretStr("hunter2")


class Card(BaseModel):
    kind: Literal["card"] = "card"
    number: SecretStr


class Voucher(BaseModel):
    kind: Literal["voucher"] = "voucher"
    number: str


class Pin(msgspec.Struct, tag=True, array_like=True):
    value: SecretStr


class Hint(msgspec.Struct, tag=True, array_like=True):
    value: str


class Sparse(msgspec.Struct, omit_defaults=True, rename="camel"):
    unit_price: Decimal = Decimal("1.50")
    tags: list[str] = []
    pin: SecretStr = PIN


class Settings(msgspec.Struct, omit_defaults=True):
    folder: PurePosixPath = PurePosixPath("/srv")
    voucher: Voucher = Voucher(number="7")
    hook: AnyUrl = AnyUrl("https://ada:hunter2@example.com")
    card: Card = Card.model_construct(number="hunter2")
    anything: Any = (PIN,)


class Point(NamedTuple):
    x: int
    pin: SecretStr | None


@dataclass
class Tree:
    pin: SecretStr
    children: list[Tree] = field(default_factory=list)


class Bank(Service):
    @operation
    def open(self, name: str, pin: SecretStr, limit: int = 7) -> Point: ...

    @operation
    def note(self, pin: str | None, text: str) -> None: ...


def read(declared, encoded, **options):
    description, shape = describe_type(adapt(declared))
    return Reader(description, **options).value(shape, encoded)


@pytest.mark.parametrize(
    ("declared", "value", "shown"),
    [
        (Card | Voucher, Card(number=PIN), {"kind": "card", "number": MASK}),
        (Card | Voucher | None, Voucher(number="7"), {"kind": "voucher", "number": "7"}),
        (list[Pin | Hint], [Pin(PIN), Hint("h")], [["Pin", MASK], ["Hint", "h"]]),
        (dict[int, Point], {1: Point(1, PIN), 2: Point(2, None)}, {1: [1, MASK], 2: [2, None]}),
        (tuple[str | list[SecretStr], ...], ("open", [PIN]), ["open", [MASK]]),
        (Sparse, Sparse(), {}),
    ],
)
def test_each_secret_is_masked_alone(declared, value, shown):
    assert read(declared, encode_value(value)) == shown


def test_record_by_name_has_the_fields_that_its_encoding_omits():
    assert read(Sparse, encode_value(Sparse()), by_name=True) == {"unit_price": "1.50", "tags": [], "pin": MASK}


def test_omitted_default_is_known_unless_it_may_hold_a_secret():
    shown = read(Settings, encode_value(Settings()), by_name=True)
    assert (shown["folder"], shown["voucher"], shown["hook"]) == ("/srv", {"kind": "voucher", "number": "7"}, MASK)
    assert b"hunter2" not in encode(describe_type(Settings)[0])


def test_undeclared_field_is_dropped():
    assert read(Voucher, encode({"number": "7", "pin": "hunter2"})) == {"kind": "voucher", "number": "7"}


def test_value_may_be_nested_beyond_the_recursion_limit():
    stored = {"pin": "hunter2", "children": []}
    for _ in range(1_000):
        stored = {"pin": "hunter2", "children": [stored]}
    assert b"hunter2" not in encode(read(Tree, encode(stored)))


@pytest.mark.parametrize(("declared", "stored"), [(Point, "hunter2"), (Tree, ["hunter2"]), (list[Tree], {"hunter2": 1}), (Pin | Hint, {})])
def test_value_of_another_type_is_refused_without_quoting_it(declared, stored):
    with pytest.raises(msgspec.DecodeError, match="does not fit") as refusal:
        read(declared, encode(stored))
    assert "hunter2" not in str(refusal.value)


def test_call_has_its_arguments_by_name():
    reader = Reader(describe_methods(Bank))
    assert reader.arguments("open", encode(["open", "ada", "hunter2"])) == {"name": "ada", "pin": MASK, "limit": 7}
    assert reader.result("open", encode([1, "hunter2"])) == [1, MASK]
    with pytest.raises(msgspec.DecodeError):
        reader.arguments("open", encode(["open", "ada", "hunter2", 1, 2]))


def test_text_is_masked_under_the_name_of_a_secret():
    description = describe_methods(Bank)
    reader = Reader(description, later=description)
    assert reader.arguments("note", ServiceCodec(Bank).encode("note", ["hunter2", "hello"])) == {"pin": MASK, "text": "hello"}
