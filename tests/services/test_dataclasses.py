"""A field of a dataclass is sent even if only the class has its value."""

from dataclasses import dataclass, field

import stretto
from stretto.services.signatures import methods_of


@dataclass(frozen=True)
class Payment:
    amount: int
    kind: str = "charge"


@dataclass(frozen=True)
class Refund(Payment):
    kind: str = field(default="refund", init=False)


class Bank(stretto.Service):
    @stretto.operation
    def book(self, payments: dict[str, list[Payment]]) -> None: ...


def test_an_argument_keeps_the_default_of_its_own_class():
    book = methods_of(Bank)["book"]
    call = book.decode_call(book.encode([{"today": [Refund(5), Refund(6), Payment(7)]}], {}))
    assert [payment.kind for payment in call.payments["today"]] == ["refund", "refund", "charge"]
