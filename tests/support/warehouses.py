"""Two versions of a service that takes memory in many ways. The second one converts every item."""

from zlib import crc32

import msgspec

from stretto import Cell, Map, operation, query
from stretto.batteries import Queues


class Item(msgspec.Struct, frozen=True):
    value: bytes


class LabelledItem(Item, frozen=True):
    label: str = ""


class _Warehouse(Queues):
    def __init__(self) -> None:
        super().__init__()
        self.items = Map[int, self.item_type]()
        self.copies = Cell[int](0)

    @operation
    def put(self, first: int, values: list[bytes]) -> None:
        for key, value in enumerate(values, first):
            self.items[key] = self.item_type(value)

    @operation
    def remove(self, first: int, count: int) -> None:
        for key in range(first, first + count):
            self.items.pop(key, None)

    @query
    def checksum(self, first: int, count: int) -> int:
        return crc32(b"".join(self.items[key].value for key in range(first, first + count)))

    @operation
    def numbered_copy(self, size: int) -> bytes:
        """A result that cannot be computed again."""
        self.copies.value += 1
        return self.copies.value.to_bytes(8).ljust(size)

    @operation
    def announce(self, count: int) -> None:
        for _ in range(count):
            self.publish("news", bytes(1_000))


class Warehouse(_Warehouse):
    item_type = Item


class LabelledWarehouse(_Warehouse):
    version, previous = 2, Warehouse
    item_type = LabelledItem
