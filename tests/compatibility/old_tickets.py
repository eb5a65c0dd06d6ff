"""A service whose outcomes depend on the cluster version: it draws random numbers, takes stamped records, and returns a subclass."""

from dataclasses import dataclass
from typing import Any

import msgspec

from stretto import Service, SortedMap, operation, query


@dataclass
class Guest:
    name: str


@dataclass
class Member(Guest):
    discount: int


class Address(msgspec.Struct):
    city: str


class Tickets(Service):
    def __init__(self) -> None:
        self.guests = SortedMap[int, Guest]()
        self.labels = SortedMap[int, list[str]]()

    @operation
    def sell(self, guest: Guest) -> int:
        ticket = self.random.getrandbits(63)
        self.guests[ticket] = guest
        return ticket

    @operation
    def label(self, ticket: int, label: Address | Any) -> None:
        """Release 0.7 leaves the caller's stamp among the keys."""
        self.labels[ticket] = sorted(label)

    @operation
    def admit(self, ticket: int) -> Guest:
        """Release 0.7 returns the undeclared field too, which only the stored outcome shows."""
        return Member(self.guests[ticket].name, 10)

    @query
    def all(self) -> tuple[list[tuple[int, Guest]], list[tuple[int, list[str]]]]:
        return list(self.guests.items()), list(self.labels.items())


def write(tickets, numbers):
    for number in numbers:
        ticket = tickets.sell(Guest(f"guest {number}"))
        tickets.label(ticket, {"price": number})
        tickets.admit(ticket)
