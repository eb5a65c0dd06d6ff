"""The models of the ready-made services: they agree with the services, and the checker finds what was given twice."""

import json
from collections import Counter
from random import Random
from typing import Any

import pytest

from stretto import catalog
from stretto.batteries import Counters
from stretto.cli.main import run
from stretto.core.model import UNKNOWN
from stretto.lab.models.counters_model import model as counters_model
from stretto.lab.verify.history import Operation
from stretto.lab.verify.linearizability import NOT_LINEARIZABLE, OK, check
from stretto.services.codec import ServiceCodec
from stretto.services.definition import Service
from stretto.services.service import ServiceMachine

HOUR_MS = 3_600_000
SERVICES = ["counters:Counters", "locks:Locks", "queues:Queues", "rates:RateLimits", "records:Records"]
EDGES: dict[str, list[tuple[str, Any]]] = {
    "Counters": [("add_to_counter", ("large", 2**62))] * 3 + [("take_ids", ("large", 1_000_001))],
    "Locks": [
        ("acquire_lock", ("lock 0", 25 * HOUR_MS)),
        ("acquire_lock", ("lock 0", HOUR_MS, 0)),
        ("acquire_lock", ("lock 0", HOUR_MS, 1, "x" * 201)),
        ("renew_lock", ("lock 0", 1, 25 * HOUR_MS)),
    ],
    "Queues": [
        ("put_job", ("queue 0", b"", 1_000_000_001)),
        ("take_job", ("queue 0", 25 * HOUR_MS)),
        ("put_job", ("queue 0", b"hard")),
        *[call for attempt in range(1, 12) for call in [("take_job", ("queue 0", HOUR_MS)), ("return_job", (1, attempt))]],
        ("take_job", ("queue 0/dead", HOUR_MS)),
        *[("finish_job", (1, attempt)) for attempt in (0, 12, 3, 3)],
        ("put_job", ("queue 0", b"returned")),
        ("take_job", ("queue 0", HOUR_MS)),
        ("return_job", (2, 1)),
        *[("finish_job", (2, attempt)) for attempt in (2, 1, 1)],
    ],
    "RateLimits": [("take_tokens", ("bucket 0", 6, 24 * HOUR_MS, count)) for count in (0, 7)],
    "Records": [("list_records", ("", 0)), ("list_records", ("", 1_001))],
}


def _service(name: str) -> tuple[str, type[Service]]:
    module_name = f"stretto.batteries.{name}"
    return module_name, catalog.service_class(module_name)


@pytest.mark.thorough
@pytest.mark.parametrize("name", SERVICES)
def test_model_matches_the_service(name: str) -> None:
    module_name, service = _service(name)
    machine, model, draw, random = (
        ServiceMachine(service),
        catalog.model_beside(module_name),
        catalog.workload_beside(module_name),
        Random(1),
    )
    assert model is not None
    assert draw is not None
    encode = ServiceCodec(service).encode
    edges = [encode(method, arguments) for method, arguments in EDGES[service.__name__]]
    states: dict[Any, Any] = {}
    changes = Counter[str]()
    for encoded in [*edges, *(draw(random, 30) for _ in range(3_000))]:
        operation, result = model.decode(encoded, machine.execute(encoded, 1, 1)[0])
        key = model.key(operation)
        before = states.get(key, model.initial())
        expected, states[key] = model.step(before, operation)
        assert result == expected, model.describe(operation, result)
        assert states[key] == before or not model.is_query(operation, result)
        assert states[key] == before or not model.is_query(operation, UNKNOWN)
        changes[operation[0]] += states[key] != before
    assert all(changes[method] >= 20 for method, count in changes.items() if count), "the workload hardly changes anything"


def test_only_a_refused_finish_may_be_of_an_earlier_cluster_version() -> None:
    model, encode = catalog.model_beside("stretto.batteries.queues:Queues"), ServiceCodec(_service("queues:Queues")[1]).encode
    machine = ServiceMachine(_service("queues:Queues")[1])
    calls = [("put_job", ("q", b"")), ("take_job", ("q", HOUR_MS)), ("finish_job", (1, 1)), ("finish_job", (1, 1)), ("return_job", (1, 1))]
    holds = [model.holds_at_any_version(call, machine.execute(call, 1, 1)[0]) for call in (encode(*each) for each in calls)]
    assert holds == [True, True, True, False, True]


def test_a_number_that_was_given_twice_is_found() -> None:
    codec = ServiceCodec(Counters)
    machine = ServiceMachine(Counters)
    taken = codec.encode("take_ids", ("orders",))
    first, second = (machine.execute(taken, 1, 1)[0] for _ in range(2))
    assert check([Operation(0, taken, 1, 3, second), Operation(1, taken, 2, 4, first)], counters_model()).verdict == OK
    assert check([Operation(0, taken, 1, 3, first), Operation(1, taken, 2, 4, first)], counters_model()).verdict == NOT_LINEARIZABLE


@pytest.mark.parametrize(
    ("name", "method", "arguments"),
    [
        ("locks:Locks", "acquire_lock", ("report", HOUR_MS)),
        ("queues:Queues", "take_job", ("mail", HOUR_MS)),
        ("rates:RateLimits", "take_tokens", ("api", 1, HOUR_MS)),
        ("records:Records", "write_record", ("color", b"red", 0)),
    ],
)
def test_conflicting_concurrent_results_are_detected(name: str, method: str, arguments: tuple[Any, ...]) -> None:
    module_name, service = _service(name)
    model, machine, encode = catalog.model_beside(module_name), ServiceMachine(service), ServiceCodec(service).encode
    assert model is not None
    history = []
    if service.__name__ == "Queues":
        put = encode("put_job", ("mail", b""))
        history.append(Operation(0, put, 1, 2, machine.execute(put, 1, 1)[0]))
    call = encode(method, arguments)
    first, second = (machine.execute(call, 1, 1)[0] for _ in range(2))
    assert check([*history, Operation(0, call, 3, 5, second), Operation(1, call, 4, 6, first)], model).verdict == OK
    assert check([*history, Operation(0, call, 3, 5, first), Operation(1, call, 4, 6, first)], model).verdict == NOT_LINEARIZABLE


def test_operations_of_texts_and_those_without_a_model() -> None:
    counters = counters_model()
    assert counters.operation("add_to_counter", ["visitors"]) == ("add_to_counter", "visitors", 1)
    assert counters.describe(("read_counter", "visitors"), UNKNOWN) == "read_counter(visitors)"
    with pytest.raises(ValueError, match="take_timestamps depends on the time"):
        counters.operation("take_timestamps", [])
    with pytest.raises(ValueError, match="has no operation 'count'"):
        counters.operation("count", [])
    with pytest.raises(ValueError, match="no operation of Counters"):
        counters.decode(b"\xc1", None)
    locks = catalog.model_beside("stretto.batteries.locks:Locks")
    assert locks is not None
    with pytest.raises(ValueError, match="acquire_lock depends on the time"):
        locks.operation("acquire_lock", ["report", 10_000])


@pytest.mark.thorough
@pytest.mark.parametrize("name", SERVICES)
def test_simulations_check_histories_against_the_models(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    options = ["--service", _service(name)[0], "--operations", "2000", "--set", "keys=20", "--seed", "3", "--json"]
    assert run(["simulate", *options, "--faults", "loss,restart"]) == 0
    assert json.loads(capsys.readouterr().out)["history"] == "ok"
