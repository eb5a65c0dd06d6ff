"""Version 1 of `old_shop`: dataclasses, dicts and lists that operations change in place."""

from dataclasses import dataclass, field

from stretto import Cell, Service, SortedMap, operation


@dataclass
class Order:
    items: dict[str, int] = field(default_factory=dict)
    history: list[str] = field(default_factory=list)


class Shop(Service):
    def __init__(self) -> None:
        self.orders = SortedMap[int, Order]()
        self.euros = Cell[dict[int, float]]({})

    @operation
    def add(self, number: int, items: dict[str, int]) -> Order:
        order = self.orders.setdefault(number, Order())
        order.items |= items
        order.history.append(next(iter(order.items)))
        self.euros.value[-number] = sum(order.items.values()) / 4
        return order
