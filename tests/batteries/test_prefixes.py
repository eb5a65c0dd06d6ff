"""Pages of `list_records`, their cluster version, and the watch of a prefix."""

from contextlib import closing
from unittest.mock import MagicMock

import pytest

import stretto
from stretto.batteries import Counters, Records, changes_of, waiting, watch, watches
from stretto.batteries.records import Record
from stretto.client.subscription import Event
from stretto.core.state_machine import encode
from stretto.services.codec import ServiceCodec, refusal_of
from stretto.services.service import ServiceMachine
from stretto.testing import EmbeddedCluster, local

Both = stretto.combine(Counters, Records)
CODEC = ServiceCodec(Records)


def keys(listing):
    return [key for key, _ in listing]


@pytest.mark.parametrize(
    ("after", "expected"),
    [(None, ["b", "b\0"]), ("", ["b", "b\0"]), ("b", ["b\0", "b2"]), ("b1", ["b2"]), ("b2", []), ("z", [])],
)
def test_page_begins_after_the_key_and_stays_within_the_prefix(after, expected):
    records = local(Records)
    for key in ("a", "b", "b\0", "b2", "c"):
        records.write_record(key, b"")
    assert keys(records.list_records("b", 2, after)) == expected


def test_signature_and_first_page_are_those_of_release_0_3():
    assert any(line.startswith("query list_records(prefix: str = '', limit: int = 100) ") for line in ServiceMachine(Both).signature(1))
    assert CODEC.encode("list_records", ("a", 5, None)) == encode(["list_records", "a", 5])


def test_second_page_is_refused_with_a_remedy_until_cluster_version_3():
    machine, second = ServiceMachine(Both), CODEC.encode("list_records", ("a", 5, "a1"))
    machine.set_cluster_version(2)
    assert machine.query(CODEC.encode("list_records", ("a",))) == encode([])
    assert machine.query(second) == refusal_of(Both.__name__)
    with pytest.raises(stretto.ApplicationError, match=r"after=.*stretto upgrade --cluster"):
        CODEC.decode("list_records", machine.query(second))
    machine.set_cluster_version(3)
    assert machine.query(second) == encode([])


@pytest.mark.parametrize(("count", "size"), [(40, 0), (41, 0), (30, 50_000)], ids=["full page", "two pages", "large result"])
def test_watch_reads_all_pages(monkeypatch, count, size):
    monkeypatch.setattr(watches, "MAX_LISTED", 40)
    names = [f"web/{number:02}" for number in range(count)]
    with stretto.connect(Records) as cluster, closing(watch(cluster, Records.list_records, "web/")) as listings:
        for name in names:
            cluster.call(Records.write_record, name, bytes(size))
        assert keys(next(listings)) == names


def test_watch_raises_if_one_record_is_too_large():
    cluster = MagicMock(**{"call.side_effect": stretto.ResultTooLarge("too large")})
    with pytest.raises(stretto.ResultTooLarge):
        next(watch(cluster, Records.list_records, ""))


@pytest.mark.thorough
def test_watch_notices_an_expiry_without_an_event():
    with stretto.connect(EmbeddedCluster(Records)) as cluster, closing(watch(cluster, Records.list_records, "")) as listings:
        cluster.call(Records.write_record, "a", b"", ttl_ms=3_600_000)
        cluster.call(Records.write_record, "b", b"", ttl_ms=300)
        assert ["a"] in map(keys, listings)


@pytest.mark.parametrize(("key", "due_s"), [("web/a", waiting.PREFIX_INTERVAL_S), ("webs", 60)])
def test_only_an_event_of_the_prefix_brings_the_next_read_forward(key, due_s):
    wait = waiting.Wait(changes_of(Records.present_record, "web/"), is_prefix=True)
    wait.attempt(None, lambda: ([], 60))
    wait._on_wakeup(Event(changes_of(Records.present_record, key), None, 1, 0, b""))
    assert wait._due.seconds == due_s


class PublicRecords(Records):
    @stretto.query
    def list_records(self, prefix: str = "", limit: int = 100) -> list[tuple[str, Record]]:
        return super().list_records(prefix or "public/", limit)


class Catalog(stretto.Service):
    @stretto.query
    def list_records(self, artist: str) -> tuple[list[str], int | None]:
        return [artist], None


def test_watch_takes_an_override_of_list_records():
    with stretto.connect(PublicRecords) as cluster, closing(watch(cluster, PublicRecords.list_records, "")) as listings:
        for key in ("private/a", "public/a"):
            cluster.call(Records.write_record, key, b"")
        assert keys(next(listings)) == ["public/a"]


def test_unrelated_method_named_list_records_is_watched_as_any_other():
    with stretto.connect(Catalog) as cluster, closing(watch(cluster, Catalog.list_records, "Bach")) as values:
        assert next(values) == ["Bach"]
