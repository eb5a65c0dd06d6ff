"""A service with a `previous` version. Its state and results depend on the order of dicts."""

from dataclasses import dataclass, field

import old_shop_v1

from stretto import Cell, Service, SortedMap, operation, query


@dataclass
class Order:
    items: dict[str, int] = field(default_factory=dict)
    history: list[str] = field(default_factory=list)
    note: str = ""


class Shop(Service):
    version = 2
    previous = old_shop_v1.Shop

    def __init__(self) -> None:
        self.orders = SortedMap[int, Order]()
        self.cents = Cell[dict[int, int]]({})

    def upgrade(self, old: old_shop_v1.Shop) -> None:
        self.cents.value = {key: round(euros * 100) for key, euros in old.euros.value.items()}

    @operation
    def add(self, number: int, items: dict[str, int]) -> Order:
        order = self.orders.setdefault(number, Order())
        order.items |= items
        order.note = " ".join(items)
        order.history.append(order.items.popitem()[0])
        self.cents.value[-number] = 25 * sum(order.items.values())
        return order

    @query
    def all(self) -> tuple[list[tuple[int, Order]], dict[int, int]]:
        return list(self.orders.items()), self.cents.value
