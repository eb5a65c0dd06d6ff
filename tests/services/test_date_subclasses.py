"""An instance of a subclass of `date` or `datetime` is converted."""

from datetime import UTC, date, datetime
from typing import Any

import msgspec
import pytest

from stretto import Cell, OperationFailed, Service, operation
from stretto.core.cluster_version import Since
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine


class Moment(datetime):
    pass


class Day(date):
    pass


MOMENT, DAY = Moment(2027, 1, 3, 4, 5, 6, 7, UTC), Day(2027, 1, 3)


class Diary(Service):
    def __init__(self) -> None:
        self.last = Cell[datetime | None](None)
        self.days = Cell[list[date]]([])

    @operation
    def echo(self, at: datetime, day: date, by_day: dict[date, int], anything: Any) -> tuple[datetime, date, dict[date, int], Any]:
        return at, day, by_day, anything

    @operation
    def result(self) -> datetime:
        return MOMENT

    @operation
    def store(self) -> datetime | None:
        self.last.value = MOMENT
        return self.last.value

    @operation
    def append(self) -> None:
        self.days.value.append(DAY)

    @operation
    def event(self) -> None:
        self.publish("noted", MOMENT)

    @operation
    def raw(self) -> dict[int, bytes]:
        return {1: msgspec.Raw(b"\x01")}


class OrderedDiary(Diary):
    ordered_dicts = True


def call(service, cluster_version, method, *arguments):
    machine, codec = ServiceMachine(service), ServiceCodec(service)
    machine.set_cluster_version(cluster_version)
    return codec.decode(method, machine.execute(codec.encode(method, arguments), 1, 0)[0])


@pytest.mark.parametrize("service", [Diary, OrderedDiary])
def test_argument_arrives_as_the_standard_class_in_any_cluster_version(service):
    at, day, by_day, anything = call(service, 1, "echo", MOMENT, DAY, {DAY: 1}, [MOMENT])
    assert (type(at), type(day), at, day, by_day, anything) == (datetime, date, MOMENT, DAY, {DAY: 1}, [MOMENT])


@pytest.mark.parametrize("service", [Diary, OrderedDiary])
@pytest.mark.parametrize(("method", "expected"), [("result", MOMENT), ("store", MOMENT), ("append", None), ("event", None)])
def test_values_of_an_operation_are_converted_only_from_their_cluster_version_on(service, method, expected):
    assert call(service, Since.DATE_SUBCLASSES, method) == expected
    with pytest.raises(OperationFailed, match=r"Encoding objects of type (Moment|Day) is unsupported"):
        call(service, Since.DATE_SUBCLASSES - 1, method)


def test_conversion_of_dates_admits_no_other_type():
    with pytest.raises(OperationFailed, match=r"Encoding objects of type msgspec\.Raw is unsupported"):
        call(Diary, Since.DATE_SUBCLASSES - 1, "raw")
