"""The figures of the dashboard, from the members' statuses."""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest

from stretto.dashboard.history import MAX_EVENTS, MAX_ROWS, History
from stretto.dashboard.server import data
from stretto.runtime.local.cluster import loopback_config

CONFIG = loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore")
COUNTS = {"operations": 0, "last_position": 0, "queries": 0, "rolled_back_operations": 0}


def replies(*changes: dict[str, Any] | None, view: int = 0) -> list[dict[str, Any]]:
    """The statuses of three replicas with these counts; None for one that does not reply."""
    healthy = {"status": "normal", "in_service": True, "view": view, "leader": view % 3, "committed": 0, **COUNTS}
    return [
        {"index": index, "address": f"h:{index}", "state": "silent", "metrics": None, "problem": "it is away"}
        if change is None
        else {"index": index, "address": f"h:{index}", "state": "running", "metrics": healthy | {"pid": index} | change}
        for index, change in enumerate(changes)
    ]


def test_rates() -> None:
    history = History(CONFIG)
    history.add(10.0, CONFIG, replies({}, {}, {}), 0, (None, None))
    assert list(history.rows) == []  # a rate needs two samples
    first = {
        "operations": 500,
        "last_position": 100,
        "committed": 100,
        "one_round_trip_share": 0.75,
        "queries": 40,
        "rolled_back_operations": 4,
    }
    history.add(12.0, CONFIG, replies(first, {"operations": 450, "rolled_back_operations": 2}, {}), 100, (1.5, 9.0))
    assert history.rows[-1]._asdict() == {
        "time_s": 12.0,
        "operations": 200,
        "queries": 20,
        "median_ms": 1.5,
        "p99_ms": 9.0,
        "slow_share": 0.25,
        "rolled_back": 3,
    }


def test_a_replica_that_comes_back_adds_no_throughput() -> None:
    history, others = History(CONFIG), {"operations": 5_000}
    history.add(10.0, CONFIG, replies(others, others, {"pid": 7, "operations": 10}), 0, (None, None))
    history.add(11.0, CONFIG, replies(others, others, {"pid": 8, "operations": 5_000, "queries": 900}), 0, (None, None))
    assert (history.rows[-1].operations, history.rows[-1].queries) == (0, 0)


def test_events() -> None:
    history = History(CONFIG)
    for time_s, seen in enumerate(
        [replies({}, {}, {}), replies(None, {}, {}, view=1), replies({}, {}, {}, view=1), replies(None, None, None)]
    ):
        history.add(float(time_s), CONFIG, seen, 0, (None, None))
    assert [(event.time_s, event.kind, event.text) for event in history.events] == [
        (1, "lost", "replica 0 does not reply"),
        (1, "view", "replica 1 leads view 1"),
        (2, "back", "replica 0 replies again"),
        *((3, "lost", f"replica {index} does not reply") for index in range(3)),
    ]
    assert history.rows[-1][1:] == (None,) * 6


def test_a_change_of_members() -> None:
    """The rates are those of the members that stay. View numbers restart."""
    history = History(CONFIG)
    history.add(10.0, CONFIG, replies({"operations": 9_000}, {"operations": 100}, {"operations": 90}, view=4), 0, (None, None))
    replaced = replies({"epoch": 1, "operations": 5}, {"epoch": 1, "operations": 130, "committed": 30}, {"epoch": 1, "operations": 90})
    replaced[0]["address"] = "h:7"
    history.add(11.0, CONFIG, replaced, 0, (None, None))
    assert [event.text for event in history.events] == ["the members changed: h:7 joined, h:0 left", "replica 0 leads view 0"]
    assert history.rows[-1].operations == 30
    history.add(12.0, msgspec.structs.replace(CONFIG, replicas=CONFIG.replicas[:1]), replaced[:1], 0, (None, None))
    assert history.events[-1].text == "the members changed: h:1, h:2 left"


@pytest.mark.thorough
def test_history_is_bounded() -> None:
    history = History(CONFIG)
    for time_s in range(MAX_ROWS + 100):
        history.add(float(time_s), CONFIG, replies({}, {}, {}, view=time_s), 0, (None, None))
    assert (len(history.rows), len(history.events)) == (MAX_ROWS, MAX_EVENTS)


@pytest.mark.parametrize(("after", "expected"), [(0, [1, 2, 3]), (2, [3]), (2.5, [3]), (3, []), (99, [])])
def test_page_fetches_only_new_rows(after: float, expected: list[int]) -> None:
    history = History(CONFIG)
    for time_s in range(4):
        history.add(float(time_s), CONFIG, replies({}, {}, {}), 0, (None, None))
    assert [row[0] for row in json.loads(data(history, after))["rows"]] == expected
