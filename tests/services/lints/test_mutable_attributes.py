"""An attribute that cannot be watched for changes gets a warning if its type suggests state."""

import itertools
import logging
import re
from dataclasses import dataclass
from random import Random
from threading import Lock
from types import MappingProxyType, SimpleNamespace
from typing import Any

import msgspec
import pytest

from stretto import Cell, Service, operation
from stretto.services.service import ServiceMachine
from stretto.testing import local

LARGE = bytes(100_000)


@dataclass(slots=True)
class Account:
    balance: Any = 0


@dataclass(frozen=True)
class Frozen:
    value: Any


class Record(msgspec.Struct):
    value: int = 0


class FrozenRecord(msgspec.Struct, frozen=True):
    value: int = 0


def shop_with(value, *, in_class=False):
    class Shop(Service):
        account = value if in_class else None

        def __init__(self):
            self.visits = Cell[int](0)
            self.helper = Account(self.visits)
            if not in_class:
                self.account = value

        @operation
        def visit(self) -> int:
            return 1

    return Shop


@pytest.mark.parametrize("in_class", [False, True])
@pytest.mark.parametrize(
    "value", [Account(LARGE), Record(LARGE), SimpleNamespace(lock=Lock()), (LARGE, Random(1)), Frozen(Record(LARGE)), itertools.count()]
)
def test_one_warning_names_the_attribute_and_the_remedy(value, in_class):
    with pytest.warns(UserWarning, match=r"Shop.account is mutable.*Keep state in a Cell") as caught:
        shop = local(shop_with(value, in_class=in_class))
    assert [warning.category for warning in caught].count(UserWarning) == 1
    assert shop.visit() == 1


@pytest.mark.parametrize("value", [Frozen([LARGE]), ({}, LARGE)])
def test_a_nested_collection_is_state_in_an_instance_and_a_table_in_a_class(value):
    with pytest.warns(UserWarning, match="Shop.account is mutable"):
        ServiceMachine(shop_with(value))
    assert ServiceMachine(shop_with(value, in_class=True)).mutable_attributes == []


@pytest.mark.parametrize(
    "value",
    [
        "text",
        LARGE,
        Account(),
        Random(1),
        Frozen((1, 2)),
        FrozenRecord(),
        Account,
        MappingProxyType({}),
        re.compile("a"),
        logging.getLogger("shop"),
        range(3),
    ],
)
def test_constants_are_not_reported(value):
    assert ServiceMachine(shop_with(value)).mutable_attributes == []
