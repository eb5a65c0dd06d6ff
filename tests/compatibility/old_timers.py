"""A service with timers, whose records gained the field `note` after they were stored. Results depend on the records' normalization."""

from dataclasses import dataclass

from stretto import ApplicationError, List, Service, SortedMap, Timer, Timers, operation, query

CENTURY_S = 100 * 365 * 86_400
ADDED_FIELD = '    note: str = ""\n'


@dataclass(frozen=True)
class Seat:
    holder: str
    note: str = ""


class Seats(Service):
    def __init__(self) -> None:
        self.seats = SortedMap[int, Seat]()
        self.freed = List[int]()
        self.expiries = Timers[int](self._expire)

    @operation
    def reserve(self, number: int, holder: str, seconds: float, every: float = 0.0) -> None:
        self.seats[number] = Seat(holder)
        self.expiries[number] = Timer(at_ns=self.now_ns + round(seconds * 1e9), every_ns=round(every * 1e9))

    @operation
    def expire_now(self, number: int) -> None:
        self.expiries.start(number, 0)

    def _expire(self, number: int) -> None:
        if self.seats.pop(number).holder == "fails":
            raise ApplicationError("this seat stays")
        self.freed.append(number)

    @query
    def all(self) -> tuple[list[tuple[int, Seat]], list[int], list[tuple[int, int, int]]]:
        timers = [(number, timer.at_ns, timer.every_ns) for number, timer in self.expiries.items()]
        return list(self.seats.items()), list(self.freed), sorted(timers)

    @query
    def progress(self) -> tuple[int, int]:
        """The timers that have fired, and those that have failed."""
        return len(self.freed), sum(timer.failures > 0 for timer in self.expiries.values())
