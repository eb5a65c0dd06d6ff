"""Pydantic's types at the JSON boundary: constraints, forms, and their description."""

import json
from collections.abc import Collection
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from enum import Enum
from typing import Annotated, Generic, Literal, NamedTuple, NewType, NotRequired, TypedDict, TypeVar

import msgspec
import pydantic
import pytest
from pydantic import AfterValidator, AwareDatetime, BaseModel, Field, PlainSerializer, PositiveInt, computed_field, create_model

from stretto import RequestTooLarge
from stretto.gateway.schemas import Schemas
from stretto.services.values.json import JsonType

T = TypeVar("T")


class Page(msgspec.Struct, Generic[T]):
    items: list[T]


@dataclass
class Plain:
    cents: PositiveInt


@pydantic.dataclasses.dataclass
class Checked:
    cents: int = Field(gt=0)


@pydantic.dataclasses.dataclass
class Signed:
    cents: PositiveInt
    signature: bytes = Field(default=b"")


@dataclass
class Patch:
    cents: PositiveInt
    note: str | msgspec.UnsetType = msgspec.UNSET


@dataclass
class Counted:
    cents: PositiveInt
    count: int = field(default=0, init=False)


class Chain(msgspec.Struct, frozen=True):
    cents: PositiveInt
    rest: Chain | None = None


class Keyed(TypedDict):
    cents: NotRequired[PositiveInt]


class Pair(NamedTuple):
    cents: PositiveInt
    signature: bytes


class Price(BaseModel):
    kind: Literal["price"] = "price"
    net: Decimal = Field(default=Decimal(0), serialization_alias="netAmount")
    secret: str = Field(default="", exclude=True)

    @computed_field
    def gross(self) -> Decimal:
        return 2 * self.net


class Blob(BaseModel):
    kind: Literal["blob"] = "blob"
    data: bytes = b""


class Offer(msgspec.Struct):
    price: Price


class Catalog(msgspec.Struct):
    offer: Offer


@pytest.mark.parametrize(
    ("annotation", "template"),
    [
        (PositiveInt, "%d"),
        (Annotated[int, Field(gt=0)] | None, "%d"),
        (NewType("Cents", PositiveInt), "%d"),
        (dict[str, list[PositiveInt]], '{"a":[%d]}'),
        (Page[PositiveInt], '{"items":[%d]}'),
        (Collection[PositiveInt], "[%d]"),
        (dict[Enum("Size", "SMALL"), PositiveInt], '{"1":%d}'),
        (dict[Literal[1, 2], PositiveInt], '{"1":%d}'),
        (Plain, '{"cents":%d}'),
        (Patch, '{"cents":%d}'),
        (Counted, '{"cents":%d,"count":3}'),
        (Checked, '{"cents":%d}'),
        (Signed, '{"cents":%d,"signature":"/w=="}'),
        (Chain, '{"cents":1,"rest":{"cents":%d,"rest":null}}'),
        (Keyed | None, '{"cents":%d}'),
        (list[Pair], '[[%d,"/w=="]]'),
        (tuple[bytes, Plain], '["/w==",{"cents":%d}]'),
    ],
)
def test_constraint_is_checked_wherever_it_stands(annotation, template):
    kind = JsonType(annotation)
    assert kind.to_json(kind.from_json((template % 500).encode())) == template % 500
    with pytest.raises(msgspec.ValidationError, match="greater than 0"):
        kind.from_json((template % -500).encode())


@pytest.mark.parametrize(
    ("annotation", "literal"),
    [(PositiveInt, -5), (AwareDatetime, "2020-01-01T00:00:00"), (Chain, {"cents": 0}), (Annotated[bytes, Field(max_length=1)], b"ab")],
)
def test_literal_of_the_shell_is_checked(annotation, literal):
    with pytest.raises(msgspec.ValidationError, match="should"):
        JsonType(annotation).from_literal(literal)


def test_bytes_outside_models_are_base64_despite_constraints():
    assert JsonType(Annotated[bytes, Field(max_length=1)]).from_json(b'"/w=="') == b"\xff"
    assert JsonType(pydantic.Base64Bytes).from_json(b'"/w=="') == b"\xff"
    assert JsonType(list[Signed]).from_json(b'[{"cents":1,"signature":"/w=="},{"cents":2}]') == [Signed(1, b"\xff"), Signed(2)]


def test_validators_and_serializers_run_once():
    doubled = Annotated[int, AfterValidator(lambda number: 2 * number)]
    _, number, model = JsonType(tuple[bytes, doubled, create_model("Model", number=(doubled, ...))]).from_json(b'["",1,{"number":1}]')
    assert number == model.number == JsonType(doubled).from_json(b"1") == 2
    assert JsonType(Annotated[date, PlainSerializer(date.toordinal, int)]).to_json(date.min) == "1"


@pytest.mark.parametrize(
    ("annotation", "template"),
    [(Price, "%s"), (Offer, '{"price":%s}'), (tuple[bytes, Annotated[Price | Blob, Field(discriminator="kind")]], '["",%s]')],
)
def test_decimal_in_a_model_keeps_its_digits(annotation, template):
    value = JsonType(annotation).from_json((template % '{"kind":"price","net":12345678901234567.89}').encode())
    assert "Decimal('12345678901234567.89')" in repr(value)


@pytest.mark.parametrize("annotation", [tuple[Blob, None], tuple[Blob, bytes | None]])
def test_binary_data_in_a_model_gets_an_error_with_the_remedy(annotation):
    with pytest.raises(ValueError, match="ser_json_bytes"):
        JsonType(annotation).to_json((Blob(data=b"\xff"), None))


def test_records_that_cannot_fit_are_refused_before_one_is_built():
    built = []
    kind = JsonType(list[create_model("Row", name=(str, Field(default_factory=lambda: built.append(1) or "")))])
    with pytest.raises(RequestTooLarge):
        kind.from_json(json.dumps([{}] * 200).encode(), 1_000)
    assert not built
    assert len(kind.from_json(json.dumps([{}] * 100).encode(), 1_000)) == 100


def properties(schemas, kind, *path):
    """The names of the properties at the end of a path of references."""
    schema = schemas.of[kind]
    for name in (*path, None):
        found = schemas.definitions[schema["$ref"].removeprefix("#/components/schemas/")]["properties"]
        schema = found.get(name)
    return list(found)


@pytest.mark.parametrize(("annotation", "path"), [(Price, ()), (Catalog, ("offer", "price"))])
def test_parameter_is_described_as_read_and_result_as_written(annotation, path):
    parameter, result = JsonType(annotation), JsonType(annotation)
    schemas = Schemas([parameter], [result])
    assert properties(schemas, parameter, *path) == ["kind", "net", "secret"]
    assert properties(schemas, result, *path) == list(json.loads(JsonType(Price).to_json(Price()))) == ["kind", "netAmount", "gross"]


def test_records_of_one_name_get_separate_definitions():
    records = [create_model("Item", a=(int, ...)), create_model("Item", b=(int, ...)), msgspec.defstruct("Item", ["c"])]
    for chosen, expected in ((records, "abc"), (records[1:], "bc")):
        kinds = [JsonType(record) for record in chosen]
        assert [properties(Schemas(kinds, []), kind) for kind in kinds] == [[name] for name in expected]
