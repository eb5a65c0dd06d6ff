"""The service behind the gateways of these tests."""

from dataclasses import dataclass
from typing import Any

import stretto
from stretto.batteries import Counters, Locks, Queues


class SoldOut(stretto.ApplicationError):
    pass


@dataclass(frozen=True)
class Item:
    name: str
    picture: bytes = b""


class Desk(stretto.Service):
    errors = (SoldOut,)

    @stretto.operation
    def order(self, item: Item, count: int = 1) -> Item:
        """Order an item."""
        if 10 // count == 0:
            raise SoldOut("there are only 10")
        self.publish(item.name, count)
        return item

    @stretto.operation
    def announce(self, topic: str, first: int, count: int) -> None:
        for number in range(first, first + count):
            self.publish(topic, number)

    @stretto.query
    def echo(self, value: Any = None) -> Any:
        return value


Office = stretto.combine(Desk, Counters, Locks, Queues)


class NextDesk(Desk):
    version = 2
    previous = Desk

    @stretto.operation
    def cancel(self) -> None:
        """Only in the second version."""
