"""Each caller checks pydantic's constraints on a parameter, and replicas do not."""

from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Annotated, NamedTuple

import msgspec
import pytest
from pydantic import AfterValidator, AwareDatetime, Base64Str, BaseModel, BeforeValidator, Field, InstanceOf, PositiveInt, StringConstraints
from typing_extensions import TypedDict

from stretto import Service, operation
from stretto.cli.call import _encode_call
from stretto.gateway.arguments import encode_call
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.services.values.json import JsonSignature
from stretto.testing import check_service, local

WithDigit = Annotated[str, Field(pattern=r"^(?=.*\d).+$")]


@dataclass
class Line:
    count: PositiveInt
    note: Annotated[str, Field(min_length=3)] = ""
    code: Annotated[str, Field(min_length=3)] = field(default_factory=str)


class Card(BaseModel):
    number: str


class Cash(BaseModel):
    cents: int


class Login(msgspec.Struct, frozen=True):
    password: WithDigit


class Pair(NamedTuple):
    count: PositiveInt


class Row(TypedDict):
    count: PositiveInt


def whole_euros(cents):
    if cents % 100:
        raise ValueError("not whole euros")
    return cents


def taker(annotation, *default):
    def take(self, value):
        return repr(value)

    take.__annotations__, take.__defaults__ = {"value": annotation, "return": str}, default
    return type("Taker", (Service,), {"take": operation(take)})


@pytest.mark.parametrize(
    ("annotation", "valid", "invalid"),
    [
        (PositiveInt, 1, -500),
        (PositiveInt | None, None, 0),
        (AwareDatetime, datetime(2030, 1, 1, tzinfo=UTC), datetime(2030, 1, 1)),
        (Annotated[int, AfterValidator(whole_euros)], 500, 150),
        (Annotated[int, Field(gt=0), BeforeValidator(str.strip)], 1, -1),
        (list[Line], [Line(1)], [Line(1), Line(-1)]),
        (Line, Line(1, "tea"), Line(1, "t")),
        (Pair, Pair(1), Pair(0)),
        (dict[str, Row], {"a": {"count": 1}}, {"a": {"count": 0}}),
        (WithDigit, "a1", "ab"),
        (Login, Login("a1"), Login("ab")),
        (Annotated[Line, Field(strict=True)], Line(1), Line(0)),
        (Annotated[list[InstanceOf[Cash]], Field(min_length=1)], [Cash(cents=1)], []),
        (tuple[Annotated[Card | Cash, Field(union_mode="left_to_right")], PositiveInt], (Cash(cents=1), 1), (Cash(cents=1), 0)),
        pytest.param(Annotated[int, Field(alias="n", gt=0)], 1, 0, marks=pytest.mark.filterwarnings("error")),
    ],
)
def test_a_python_caller_is_refused_if_it_breaks_a_constraint(annotation, valid, invalid):
    service = local(taker(annotation))
    assert service.take(valid) == repr(valid)
    with pytest.raises(TypeError, match=r"^Taker\.take: value: "):
        service.take(invalid)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Base64Str, "hello, world"),
        (Annotated[list[str], BeforeValidator(str.split)], ["a"]),
        (Annotated[str, StringConstraints(to_lower=True)], "Ada"),
        (Annotated[list[int], AfterValidator(list.clear)], [1]),
    ],
)
def test_a_python_argument_is_not_converted(annotation, value):
    assert local(taker(annotation)).take(value) == repr(value)


def test_a_default_is_not_checked():
    assert local(taker(Annotated[str, Field(min_length=3)], "")).take() == "''"


def test_a_validator_runs_once_on_a_json_argument():
    service = taker(Annotated[int, AfterValidator(lambda cents: whole_euros(cents) // 100)])
    method, types = service.__stretto_methods__["take"], JsonSignature.of(service, "take")
    for call in encode_call(method, types, b'{"value": 500}', 1000), _encode_call(method, types, ["500"]):
        assert method.decode_call(call).value == 5


def test_replicas_execute_a_logged_call_that_breaks_a_constraint():
    codec = ServiceCodec(taker(int))
    result, _ = ServiceMachine(taker(PositiveInt)).execute(codec.encode("take", (-500,)), 1, 0)
    assert codec.decode("take", result) == "-500"


class Till(Service):
    @operation
    def pay(self, cents: Annotated[int, AfterValidator(whole_euros)]) -> None: ...


@pytest.mark.thorough
def test_check_service_sends_the_arguments_that_it_draws():
    check_service(Till, max_examples=5)
