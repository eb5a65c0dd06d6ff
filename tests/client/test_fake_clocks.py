"""An embedded cluster in a test that freezes or moves the wall clock."""

from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from threading import Event

import pytest

import stretto
from stretto import Map, Service, SortedMap, Timers, operation, query
from stretto.client.embedded import cluster as embedded

freeze_time = pytest.importorskip("freezegun").freeze_time
time_machine = pytest.importorskip("time_machine")

pytestmark = pytest.mark.thorough

NOON = datetime(2024, 3, 1, 12, tzinfo=UTC)


class Seats(Service):
    def __init__(self) -> None:
        self.holders = Map[int, str]()
        self.expiries = Timers[int](self._expire)

    def _expire(self, seat: int) -> None:
        del self.holders[seat]

    @operation
    def reserve(self, seat: int) -> bool:
        is_free = seat not in self.holders
        self.holders[seat] = "Ada"
        self.expiries.start(seat, 3_600)
        return is_free

    @query
    def is_held(self, seat: int) -> bool:
        return seat in self.holders

    @operation
    def seconds(self) -> int:
        return self.now_ns // 10**9


@contextmanager
def with_freezegun():
    with freeze_time(NOON) as clock:
        yield clock.tick


@contextmanager
def with_time_machine():
    with time_machine.travel(NOON, tick=False) as clock:
        yield clock.shift


FAKE_CLOCKS = pytest.mark.parametrize("frozen", [with_freezegun, with_time_machine])


@FAKE_CLOCKS
def test_no_timer_fires_while_the_clock_stands_still(frozen, monkeypatch):
    swept, fire_between = Event(), embedded.fire_between
    monkeypatch.setattr(embedded, "fire_between", lambda *arguments: (fire_between(*arguments), swept.set()))
    with frozen(), stretto.connect(Seats) as cluster:
        seats = cluster.service(Seats)
        seats.reserve(7)
        swept.clear()
        assert swept.wait(60)
        assert (seats.is_held(7), seats.seconds()) == (True, NOON.timestamp())


@FAKE_CLOCKS
def test_due_timers_fire_before_the_next_call(frozen, monkeypatch):
    monkeypatch.setattr(embedded, "_fire_in_real_time", lambda reference: None)
    with frozen() as move, stretto.connect(Seats) as cluster:
        seats = cluster.service(Seats)
        seats.reserve(7)
        move(timedelta(seconds=3_599))
        assert seats.is_held(7)
        move(timedelta(seconds=1.001))
        assert seats.reserve(7)
        move(timedelta(hours=2))
        assert not cluster.stale().call(Seats.is_held, 7).value


@FAKE_CLOCKS
def test_timers_fire_when_a_frozen_clock_moves_by_exactly_their_delay(frozen):
    with frozen() as move, stretto.connect(Seats) as cluster:
        seats = cluster.service(Seats)
        for seat in range(3):
            seats.reserve(seat)
        move(timedelta(seconds=3_599.999))
        assert seats.is_held(0)
        move(timedelta(milliseconds=1))
        assert not seats.is_held(2)


@dataclass
class Visit:
    at: datetime
    day: date | None


class Visits(Service):
    def __init__(self) -> None:
        self.days = SortedMap[datetime, date]()
        self.visits = Map[date, Visit]()

    @operation
    def note(self, visit: Visit) -> list[datetime]:
        now = datetime.fromtimestamp(self.now_ns // 10**9, UTC)
        self.days[now] = now.date()
        self.visits[now.date()] = visit
        return [now, *self.days, self.visits[now.date()].at]


def test_dates_are_passed_stored_and_returned_under_freezegun():
    with freeze_time(NOON), stretto.connect(Visits) as cluster:
        assert cluster.service(Visits).note(Visit(datetime.now(UTC), date.today())) == [NOON] * 3
