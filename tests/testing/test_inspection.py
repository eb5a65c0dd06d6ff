"""Tests warn of changes outside the containers, and of what encoding loses."""

import asyncio
import logging
import re
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from decimal import Context, Decimal
from functools import cached_property
from typing import Any, ClassVar

import pytest

import stretto
from stretto import ApplicationError, Cell, Map, Service, operation
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import local

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

COUPONS = {}
VISITS = 0
NOON = datetime(2027, 1, 1, 12, tzinfo=timezone(timedelta(hours=2)))
logger = logging.getLogger("shop")


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents = abs(self.cents)


def refund():
    price = Price(1)
    price.cents = -1
    return price


@dataclass
class User:
    bought: dict[str, int] = field(default_factory=dict)
    note: Any = field(default=None, compare=False)
    seen: datetime | None = None


class Guest(User):
    pass


class Refused(ApplicationError):
    def __init__(self, status):
        self.status = status


class Stock:
    pass


class Proxy:
    @property
    def __class__(self):
        pytest.fail("the proxy was evaluated")


def count_visit():
    global VISITS
    VISITS += 1


class Shop(Service):
    prices: ClassVar[dict[str, int]] = {}

    def __init__(self):
        self.stock, self.settings = Stock(), (Proxy(),)
        self.users, self.line = Map[int, User](), Cell[list[User]]([User()])

    @operation
    def act(self, code: str) -> None:
        logger.debug("acting")
        exec(code)

    @operation
    def send(self, user: User | None = None, price: Price | None = None) -> None:
        pass

    @operation
    def get(self, code: str) -> tuple[User | None, Price | None]:
        return eval(code)

    @staticmethod
    def visit():
        count_visit()

    @property
    def coupons(self):
        return next(COUPONS for _ in "a")


@pytest.fixture(autouse=True)
def constants():
    COUPONS.clear()
    Shop.prices = {}


@pytest.fixture(params=["local", "embedded"])
def shop(request):
    if request.param == "local":
        yield local(Shop)
    else:
        with stretto.connect(Shop) as cluster:
            yield cluster.service(Shop)


CHANGES = {
    "self.stock.tea = 1": "Shop.stock",
    "self.stock.tea = bytes(100_000)": "Shop.stock",
    "self.prices['tea'] = 1": "Shop.prices",
    "Shop.prices = None": "Shop.prices",
    "self.coupons['tea'] = 1": f"{__name__}.COUPONS",
    "self.visit()": f"{__name__}.VISITS",
}


@pytest.mark.parametrize(("code", "name"), CHANGES.items())
def test_replica_reports_a_changed_object_from_then_on(code, name):
    machine = ServiceMachine(Shop)
    assert machine.mutable_attributes == []
    machine.execute(ServiceCodec(Shop).encode("act", [code]), 1, 0)
    assert machine.mutable_attributes == machine.mutable_attributes == [name]


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("method", "arguments", "text"),
    [
        *(("act", [code], f"{name} is mutable but not a container") for code, name in CHANGES.items()),
        ("act", ["self.users[1] = self.line.value[0]"], "one User is stored in Shop.line[...] and again in Shop.users"),
        ("act", ["self.line.value[0] = Guest()"], "Shop.line[...] is of type Guest, and is read back as User"),
        ("act", ["self.users[1] = User(Counter())"], f"Shop.users.bought is of type {Counter.__name__}"),
        ("act", ["self.users[1] = User(note=Decimal(1))"], f"Shop.users.note is of type {Decimal.__name__}"),
        ("act", ["self.users[1] = User(seen=NOON)"], "Shop.users.seen has a time zone"),
        ("act", ["raise Refused(404)"], "raised Refused with the attribute status"),
        ("act", ["self.users[1] = User(dict(b=1, a=1))"], "Shop.users.bought is a dict, and is read back sorted"),
        ("act", ["self.publish('a', dict(b=1, a=1)); self.users[1] = User(dict(b=1, a=1))"], "an event of Shop is a dict"),
        ("send", [User({"b": 1, "a": 1})], "Shop.send: user.bought is a dict"),
        ("send", [Guest()], "Shop.send: user is of type Guest"),
        ("send", [None, refund()], "Shop.send: price.cents is read back with another value"),
        ("get", ["Guest(), None"], "Shop.get: result[...] is of type Guest"),
        ("get", ["None, refund()"], "Shop.get: result[...].cents is read back with another value"),
    ],
)
def test_one_warning_names_the_difference(shop, method, arguments, text):
    with pytest.warns(UserWarning, match=re.escape(text)) as caught, suppress(ApplicationError):
        getattr(shop, method)(*arguments)
    assert len(caught) == 1
    with suppress(ApplicationError):
        getattr(shop, method)(*arguments)


def test_harmless_calls_and_constants_that_the_test_patches_get_no_warning(shop):
    COUPONS["tea"] = 1
    shop.act("self.users[1] = User(dict(a=1, b=1), float('nan'), NOON.replace(tzinfo=None))")
    shop.act("self.users[2] = self.users.pop(1)")
    shop.send(User(Counter("ab"), User(), NOON))


def test_refused_value_gets_only_its_error(shop):
    with pytest.raises(stretto.OperationFailed, match="cannot be stored"):
        shop.act("self.line.value.append(Guest())")


def test_warning_as_an_error_does_not_undo_the_call(shop):
    with pytest.raises(UserWarning):
        shop.act("self.users[1] = User(Counter('a'))")
    assert shop.get("self.users[1], None") == (User({"a": 1}), None)


@pytest.mark.parametrize("option", [True, False])
def test_either_value_of_ordered_dicts_ends_the_warning(option):
    local(type("Shop", (Shop,), {"ordered_dicts": option})).send(User({"b": 1, "a": 1}))


def test_initial_values_are_inspected():
    class Votes(Shop):
        def __init__(self):
            self.votes = Cell[dict[str, int]](Counter())

    with pytest.warns(UserWarning, match="Votes.votes is of type Counter"):
        local(Votes)


def test_async_client_of_an_embedded_cluster_is_inspected_and_other_clients_are_not():
    async def send():
        async with stretto.connect_async(Shop) as cluster:
            await cluster.call(Shop.send, Guest())

    with pytest.warns(UserWarning, match="of type Guest"):
        asyncio.run(send())
    ServiceCodec(Shop).encode("send", [Guest()])


def test_using_a_constant_is_no_change():
    @dataclass(frozen=True)
    class Tax:
        percent: int
        exempt: list[str]

        @cached_property
        def factor(self):
            return 100 + self.percent

    class Till(Service):
        tax, rounding = Tax(20, []), Context(prec=3)

        @operation
        def net(self, gross: int) -> Decimal:
            return self.rounding.divide(100 * gross, self.tax.factor)

        @operation
        def exempt(self) -> None:
            self.tax.exempt.append("tea")

    till = local(Till)
    assert till.net(10) == Decimal("8.33")
    with pytest.warns(UserWarning, match=r"Till\.tax"):
        till.exempt()
