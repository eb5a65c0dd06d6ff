"""`examples/history.py` loses and doubles no entry."""

import sqlite3
import sys
from contextlib import closing, suppress
from itertools import count
from subprocess import Popen

import pytest
from msgspec.structs import replace

import history
import stretto
from history import Ledger
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from stretto.testing import local
from support.waiting import wait_for

TABLE = "CREATE TABLE entries (key INTEGER PRIMARY KEY, account TEXT, cents INTEGER)"


def cents_in(database):
    return [cents for (cents,) in database.execute("SELECT cents FROM entries ORDER BY key")]


def test_a_batch_is_stored_once_if_the_reader_stops_before_or_after_its_commit():
    ledger = local(Ledger)
    for cents in (1, 2, 3):
        ledger.book("Ada", cents)

    class Stopping:
        oldest = staticmethod(ledger.oldest)

        def forget(self, keys):
            raise KeyboardInterrupt

    with closing(sqlite3.connect(":memory:")) as database:
        with pytest.raises(sqlite3.OperationalError):
            history.move_batch(ledger, database)
        database.execute(TABLE)
        with pytest.raises(KeyboardInterrupt):
            history.move_batch(Stopping(), database)
        assert [history.move_batch(ledger, database) for _ in range(2)] == [3, 0]
        assert cents_in(database) == [1, 2, 3]


@pytest.mark.release
@pytest.mark.thorough
@pytest.mark.processes
def test_nothing_is_lost_or_doubled_if_the_reader_and_all_replicas_are_killed(tmp_path, monkeypatch):
    (tmp_path / "history.py").symlink_to(history.__file__)
    monkeypatch.chdir(tmp_path)
    config = replace(loopback_config(3, "adaptive", "history:Ledger"), durability="disk")
    amounts, acknowledged = count(), set()

    def book_until(condition):
        while not condition():
            calls = {cents: client.start(Ledger.book, "Ada", cents) for _, cents in zip(range(200), amounts, strict=False)}
            acknowledged.update(cents for cents, call in calls.items() if call.exception() is None)

    def stored():
        with suppress(sqlite3.OperationalError):  # the reader has the lock
            return len(cents_in(database))
        return 0

    with (
        LocalCluster.create(tmp_path, config) as cluster,
        stretto.connect(config, request_timeout_ms=60_000) as client,
        closing(sqlite3.connect(tmp_path / "history.db")) as database,
    ):
        database.execute(TABLE)
        for _ in range(3):
            cluster.start()
            with Popen([sys.executable, "history.py", "--follow"], cwd=tmp_path) as reader:
                try:
                    goal = len(acknowledged) + 1_000
                    book_until(lambda goal=goal: stored() >= goal or reader.poll() is not None)
                    assert reader.poll() is None
                    for index in range(3):
                        cluster.kill(index)
                finally:
                    reader.kill()
        cluster.start()
        with Popen([sys.executable, "history.py"], cwd=tmp_path) as reader:
            wait_for(lambda: reader.poll() == 0, "the reader has moved the rest")
        assert sorted(cents_in(database)) == sorted(acknowledged)
        assert (client.call(Ledger.oldest, 1), client.call(Ledger.book, "Ada", 0)) == ([], sum(acknowledged))
