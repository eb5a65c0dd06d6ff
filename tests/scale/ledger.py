"""The service of `data_tools.py`: payments with decimals, times and a list, an index, and an account that every payment changes."""

from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal

from stretto import Cell, Map, Service, SortedMap, SortedSet, operation


@dataclass
class Payment:
    payer: str
    amount: Decimal
    at: datetime
    state: str = "open"
    tags: list[str] = field(default_factory=list)


class Ledger(Service):
    def __init__(self) -> None:
        self.balances = Map[str, Decimal]()
        self.payments = SortedMap[int, Payment]()
        self.by_state = SortedSet[tuple[str, int]]()
        self.last = Cell[int](0)

    @operation
    def pay(self, payer: str, amount: Decimal) -> int:
        self.last.value = number = self.last.value + 1
        self.payments[number] = Payment(payer, amount, datetime.fromtimestamp(self.now_ns // 10**9, UTC))
        self.by_state.add(("open", number))
        self.balances[payer] = self.balances.get(payer, Decimal(0)) - amount
        self.balances["house"] = self.balances.get("house", Decimal(0)) + amount
        return number
