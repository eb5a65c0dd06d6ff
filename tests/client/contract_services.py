"""The service that every kind of connection is tested with."""

import stretto
from stretto.batteries import Locks, Queues, Records


class Overdrawn(stretto.ApplicationError):
    """The balance would be negative."""


class Accounts(stretto.Service):
    errors = (Overdrawn,)

    def __init__(self) -> None:
        self.balances = stretto.Map[str, int]()

    @stretto.operation
    def add(self, account: str, amount: int = 1) -> int:
        """Change a balance."""
        balance = self.balances[account] = self.balance(account) + amount
        self.publish(account, balance)
        if balance < 0:
            raise Overdrawn(f"by {-balance}")
        return balance

    @stretto.operation
    def add_each(self, account: str, amounts: list[int]) -> None:
        for amount in amounts:
            self.add(account, amount)

    @stretto.operation
    def add_and_pad(self, account: str, size: int) -> bytes:
        self.add(account)
        return bytes(size)

    @stretto.query
    def balance(self, account: str) -> int:
        return self.balances.get(account, 0)


Bank = stretto.combine(Accounts, Locks, Queues, Records)
