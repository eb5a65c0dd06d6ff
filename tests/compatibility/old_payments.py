"""A service with a call that failed before release 0.2, when a path could not be published."""

from pathlib import PurePosixPath

from stretto import Cell, Service, operation


class Payments(Service):
    def __init__(self) -> None:
        self.total = Cell[int](0)

    @operation
    def pay(self, amount: int, with_receipt: bool) -> int:
        self.total.value += amount
        if with_receipt:
            self.publish("paid", PurePosixPath("/receipts/1"))
        return self.total.value
