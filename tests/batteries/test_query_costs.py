"""A replica serves nobody else while it executes a query, so queries must stay cheap on a large state."""

from typing import Any

import pytest

from stretto import SortedMap
from stretto.batteries import Queues, Records
from stretto.testing import local


def spy_on_ranges(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list that receives the length of each range read from now on."""
    lengths = []
    original = SortedMap.range

    def spy(*arguments: Any, **options: Any) -> list[Any]:
        found = original(*arguments, **options)
        lengths.append(len(found))
        return found

    monkeypatch.setattr(SortedMap, "range", spy)
    return lengths


@pytest.mark.thorough
def test_count_jobs_reads_no_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    queues = local(Queues)
    for number in range(1_500):
        queues.put_job("abc"[number % 3], b"", priority=number % 5 - 2)
    queues.put_job("b", b"", delay_ms=60_000)
    queues.take_job("b", 60_000)
    ranges = spy_on_ranges(monkeypatch)
    assert [queues.count_jobs(name) for name in "abcd"] == [500, 499, 500, 0]
    assert ranges == []


def test_list_records_skips_expired_records_in_few_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    records = local(Records)
    for number in range(1_000):
        records.write_record(f"a{number}", b"", ttl_ms=60_000)
    for key in ("b", "c"):
        records.write_record(key, b"")
    records.advance(60)
    ranges = spy_on_ranges(monkeypatch)
    assert [key for key, _ in records.list_records(limit=1)] == ["b"]
    assert len(ranges) < 50
    assert records.list_records("a", limit=1) == []
