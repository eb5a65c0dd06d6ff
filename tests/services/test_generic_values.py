"""Generic Structs as values of containers."""

from typing import Generic, TypeVar

import msgspec

from stretto import Map, Service, operation
from stretto.testing import local

T = TypeVar("T")


class Pair(msgspec.Struct, Generic[T], frozen=True):
    first: T
    second: T


def test_a_generic_struct_is_a_value_like_any_other():
    class Pairs(Service):
        def __init__(self):
            self.pairs = Map[str, Pair[int]]()

        @operation
        def keep(self, pair: Pair[int]) -> Pair[int]:
            self.pairs["one"] = pair
            return self.pairs["one"]

    assert local(Pairs).keep(Pair(1, 2)) == Pair(1, 2)


def test_a_frozen_struct_with_mutable_arguments_changes_in_place():
    class Lists(Service):
        def __init__(self):
            self.pairs = Map[str, Pair[list[int]]]()

        @operation
        def add(self) -> Pair[list[int]]:
            self.pairs.setdefault("one", Pair([], [])).first.append(1)
            return self.pairs["one"]

    lists = local(Lists)
    lists.add()
    assert lists.add() == Pair([1, 1], [])
