"""Which changes let a version with `previous` wait for `stretto upgrade`."""

from dataclasses import make_dataclass
from enum import Enum

import pytest

from stretto import List, Service, operation
from stretto.services.service import ServiceMachine
from stretto.testing import local

Order = make_dataclass("Order", [("item", str), ("qty", int, 1)])
Longer = make_dataclass("Order", [("item", str), ("qty", int, 1), ("note", str, "")])
Shorter = make_dataclass("Order", [("item", str)])
Required = make_dataclass("Order", [("item", str), ("qty", int)])


class Shop(Service):
    @operation
    def place(self, order: Order) -> Order:
        return order


def successor(place):
    return type("Shop", (Service,), {"version": 2, "previous": Shop, "place": operation(place)})


def with_default(self, order: Order, note: str = "") -> Required: ...
def without_default(self, order: Order, note: str) -> Order: ...
def without_parameter(self) -> Order: ...
def with_new_field(self, order: Longer) -> Longer: ...
def with_shorter_result(self, order: Order) -> Shorter:
    return Shorter(order.item)


BROKEN = "calls of old clients would fail or go wrong"


@pytest.mark.parametrize(
    ("place", "change"),
    [
        (with_default, ""),
        (without_default, f"{BROKEN}: place.note is new, and has no default"),
        (without_parameter, f"{BROKEN}: place.order is gone"),
        (with_shorter_result, f"{BROKEN}: Order.qty is gone (in place)"),
        (with_new_field, "an old client that reads a record and sends it back would reset a field: Order.note is new (in place)"),
    ],
)
def test_breaking_change_names_the_method(place, change):
    assert ServiceMachine(successor(place)).user_code.breaking_change(1, 2) == change


def storing(kind, **members):
    def initialize(self):
        self.items = List[kind]()

    return type("Shop", (Shop,), {"__init__": initialize, **members})


def convert(self, old):
    self.items.clear()


@pytest.mark.parametrize(("old", "new"), [(int, float), (Enum("Kind", "TEA RUM"), Enum("Kind", "TEA GIN"))])
def test_a_silent_change_of_stored_values_waits_unless_an_upgrade_has_the_old_ones(old, new):
    plain, converting = (storing(new, version=2, previous=storing(old), **members) for members in ({}, {"upgrade": convert}))
    assert ServiceMachine(plain).user_code.breaking_change(1, 2).startswith("stored values would be lost or misread")
    assert ServiceMachine(converting).user_code.breaking_change(1, 2) == ""


def test_a_local_service_warns_and_reaches_the_breaking_version():
    with pytest.warns(UserWarning, match="Order.qty is gone .in place.; so .* only at `stretto upgrade`"):
        shop = local(successor(with_shorter_result))
    assert shop.place(Order("tea")) == Shorter("tea")


def double(self, old):
    for index, each in enumerate(old.items):
        self.items[index] = 2 * each


def test_an_upgrade_that_a_copy_has_left_behind_never_runs_again():
    second = storing(int, version=2, previous=storing(int), upgrade=double)
    repeating, other = (storing(int, version=3, previous=second, upgrade=each) for each in (double, convert))
    assert ServiceMachine(other).user_code.forbidden_change(2, 3) == ""
    with pytest.warns(UserWarning, match="no running cluster activates version 3, since statements of `upgrade` may run a second time"):
        local(repeating)
