"""What the caller and the replica's log learn of an unexpected exception."""

import logging

import pytest

from stretto import OperationFailed, catalog
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import Stage

BANK = """\
import fractions, stretto, edited_pricing

class App(stretto.Service):
    @stretto.operation
    def bill(self, metric: str, days: int) -> int:
        return edited_pricing.fee(metric, days)

    @stretto.query
    def quote(self, metric: str, days: int) -> int:
        return edited_pricing.fee(metric, days)

    @stretto.operation
    def compare(self, one: str, other: str) -> bool:
        first = edited_pricing.fee(one, 1)
        return first < edited_pricing.fee(other, 1)
"""
GUARD = """
    @stretto.guard
    def permits(self, method: str) -> bool:
        return {"office": True}[self.caller]
"""
PRICING = """\
import fractions

def fee(metric, days):
    price = {"calls": 3000}[metric]
    return int(fractions.Fraction(price, days))
"""


@pytest.fixture
def bank(sources):
    return sources.load(BANK, {"edited_pricing.py": PRICING})


def mistakes(caplog):
    return [record for record in caplog.records if record.msg == "mistake in the service"]


@pytest.mark.parametrize(("arguments", "line"), [(("gpu", 30), 4), (("calls", 0), 5)])
def test_a_failure_names_the_innermost_line_of_the_project(bank, arguments, line):
    codec = ServiceCodec(bank)
    result, _ = ServiceMachine(bank).execute(codec.encode("bill", arguments), 1, 0)
    with pytest.raises(OperationFailed, match=rf"\(edited_pricing\.py, line {line}\)$"):
        codec.decode("bill", result)


def test_each_different_traceback_is_logged_once_as_an_error(bank, caplog):
    machine, codec = ServiceMachine(bank), ServiceCodec(bank)
    different = [("bill", ("gpu", 1)), ("bill", ("calls", 0)), ("compare", ("gpu", "calls")), ("compare", ("calls", "gpu"))]
    for method, arguments in [*different, *different, ("bill", ("disk", 1))]:
        machine.execute(codec.encode(method, arguments), 1, 0)
    logged = [(record.levelno, record.exc_info[0]) for record in mistakes(caplog)]
    assert logged == [(logging.ERROR, kind) for kind in (KeyError, ZeroDivisionError, KeyError, KeyError)]


def test_a_guard_that_fails_for_a_subscriber_is_logged(sources, caplog):
    machine = ServiceMachine(sources.load(BANK + GUARD, {"edited_pricing.py": PRICING}))
    machine.set_callers(lambda is_logged: "guest")
    assert not machine.may_subscribe(["bills"], 1)
    assert [record.details["place"] for record in mistakes(caplog)] == ["edited_app.py, line 19"]


@pytest.mark.parametrize("protocol", ["adaptive", "multipaxos"])
def test_every_replica_logs_the_position_of_a_failed_operation(bank, caplog, protocol):
    world, codec = Stage(catalog.protocol(protocol), 3, lambda: ServiceMachine(bank)), ServiceCodec(bank)
    world.run(100_000_000)
    client, failing = world.client(), codec.encode("bill", ("gpu", 30))
    for call in (codec.encode("bill", ("calls", 30)), failing):
        world.call(client, call)
        world.run(200_000_000)
    log = world.replicas[0].state.log
    [position] = [position for position in range(log.start + 1, log.last + 1) if failing in log.entry_at(position).operations]
    assert [record.details["position"] for record in mistakes(caplog)] == [position] * 3


def test_a_query_outside_the_log_has_no_position(bank, caplog):
    machine = ServiceMachine(bank)
    machine.set_log_position(lambda: 7)
    machine.query(ServiceCodec(bank).encode("quote", ("gpu", 30)))
    [record] = mistakes(caplog)
    assert "position" not in record.details
