"""The service whose calls `round_trips.py` measures."""

import stretto
from stretto.batteries import Records


class Shop(Records):
    def __init__(self) -> None:
        super().__init__()
        self.notes = stretto.Map[int, str]()

    @stretto.operation
    def note(self, text: str) -> None:
        self.notes[0] = text

    @stretto.operation
    def print_invoice(self, size: int, number: int) -> bytes:
        self.notes[1] = f"invoice {number}"
        return self.page(size, number)

    @stretto.operation
    def announce(self, number: int) -> None:
        self.publish("news", number)

    @stretto.query
    def page(self, size: int, number: int) -> bytes:
        """Different for each number, so that no call shares its result with another."""
        return number.to_bytes(8, "big").ljust(size, b".")
