"""Arguments and results whose `__post_init__` runs again when they are decoded."""

from dataclasses import dataclass

import msgspec
import pytest

from stretto import Cell, OperationFailed, Service, operation, query
from stretto.core.cluster_version import Since
from stretto.services.service import ServiceCodec, ServiceMachine
from stretto.testing import local


@dataclass
class Line:
    cents: int

    def __post_init__(self):
        self.cents = self.cents * 120 // 100


class Fee(msgspec.Struct):
    cents: int

    def __post_init__(self):
        self.cents += 1


@dataclass
class Basket:
    items: list[str]
    size: int = 0

    def __post_init__(self):
        self.size = len(self.items)


class Till(Service):
    def __init__(self) -> None:
        self.sales = Cell[int](0)

    @operation
    def charge(self, line: Line | None = None, fees: frozendict[str, Fee] | None = None) -> None:
        self.sales.value += 1

    @operation
    def sell(self) -> Line:
        self.sales.value += 1
        return Line(1000)

    @query
    def fees(self) -> list[Fee]:
        return [Fee(1)]

    @operation
    def add_tea(self, basket: Basket) -> Basket:
        basket.items.append("tea")
        return basket

    @query
    def count(self) -> int:
        return self.sales.value


@pytest.mark.parametrize("arguments", [{"line": Line(1000)}, {"fees": frozendict(post=Fee(1))}])
def test_an_argument_that_each_decoding_changes_is_refused(arguments):
    with pytest.raises(TypeError, match=r"Till\.charge: an argument would arrive changed, .* __post_init__ of Fee or Line"):
        local(Till).charge(**arguments)


@pytest.mark.parametrize("method", ["sell", "fees"])
def test_a_result_that_each_decoding_changes_fails_the_call(method):
    till = local(Till)
    with pytest.raises(OperationFailed, match=f"the result of {method} would arrive changed"):
        getattr(till, method)()
    assert till.count() == 0


def test_a_hook_may_derive_a_field():
    machine, codec = ServiceMachine(Till), ServiceCodec(Till)
    basket = Basket([])
    basket.items.append("milk")
    result, _ = machine.execute(codec.encode("add_tea", [basket]), 1, 0)
    assert codec.methods["add_tea"].decode_result(result) == Basket(["milk", "tea"])


def test_an_old_log_keeps_its_changing_arguments_and_results():
    machine = ServiceMachine(Till)
    machine.execute(msgspec.msgpack.encode(["charge", {"cents": 1200}]), 1, 0)
    machine.set_cluster_version(Since.STABLE_RESULTS - 1)
    result, _ = machine.execute(ServiceCodec(Till).encode("sell", []), 1, 0)
    assert (msgspec.msgpack.decode(result), machine.service.sales.value) == ({"cents": 1200}, 2)
