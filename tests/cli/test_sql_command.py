"""`stretto data sql` on backups whose service cannot be imported. test_data_command.py asks a running cluster."""

import json
import os
import signal
import stat
import subprocess
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal

import duckdb
import pytest
from pydantic import SecretStr

import stretto
from stretto import Cell, List, Map, Service, SortedMap, SortedSet, Timers, operation
from stretto.apps.kv import KeyValueStore
from stretto.batteries import Counters, Locks, Queues, RateLimits, Records
from stretto.cli.main import run
from stretto.cli.sql.columns import distinct_names
from stretto.redis.store import RedisStore
from support.described_backups import StateInProcess
from support.forks import STRETTO
from support.waiting import wait_for

pytestmark = [pytest.mark.thorough, pytest.mark.processes, pytest.mark.grid(in_ci=None)]

Batteries = stretto.combine(KeyValueStore, Counters, Locks, Queues, RateLimits, Records)


@dataclass
class Entry:
    credits: Decimal
    at: datetime
    pin: SecretStr


class Bank(Service):
    def __init__(self):
        self.entries = SortedMap[tuple[str, int], Entry]()
        self.fees, self.shares = List[Decimal](), List[Decimal]()
        self.notes, self.empty = SortedSet[str](), Map[int, Entry]()
        self.Total, self.total = Cell[int](1), Cell[int](2)
        self.reports = Timers[str](self._report)

    def _report(self, name: str) -> None: ...

    @operation
    def fill(self) -> None:
        self.entries["007", 1] = Entry(Decimal("0.12345"), datetime(2027, 1, 31, 23, 30, tzinfo=UTC), SecretStr("hunter2"))
        self.entries["007", 2] = Entry(Decimal(1), datetime(2027, 1, 31, 22, 30, tzinfo=UTC), SecretStr("hunter2"))
        self.fees.append(Decimal("0.12"))
        self.shares.extend([Decimal(9), Decimal(100), Decimal("1E-40")])
        self.notes.add(" =1+1")
        self.reports.start("daily", 1)


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    state = StateInProcess(Bank)
    state.call("fill")
    return state.back_up(tmp_path_factory.mktemp("sql") / "bank.backup")


@pytest.fixture
def ask(backup, capsys, tmp_path, monkeypatch):
    """Gives the exit status, the output and the errors of a query."""
    monkeypatch.chdir(tmp_path)
    return lambda query, *options, file=backup: (run(["data", "sql", query, "--from", str(file), *options]), *capsys.readouterr())


def cells(output):
    return [cell for line in output.splitlines() for cell in json.loads(line).values()]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT sum(x) FROM (SELECT credits x FROM entries UNION ALL SELECT value FROM fees)", ["1.24345"]),
        ("SELECT count(*) FROM entries WHERE credits IN (SELECT value FROM fees)", [0]),
        ("SELECT round(sum(credits) * 0.5, 2), decimal_average(credits::DECIMAL(9, 6)) FROM entries", ["0.56", "0.561725"]),
        ("SET TimeZone = 'Europe/Oslo'; SELECT key_1, month(\"at\") FROM Entries ORDER BY key_2", ["007", 2, "007", 1]),
        ("-- the secrets\nSELECT DISTINCT pin FROM entries", ["**********"]),
        ("SELECT * FROM Total_1, total_2", [1, 2]),
        ("SELECT count(credits) FROM empty", [0]),
        ("FROM reports", ["daily", 10**9 + 1, 0, 0, 0]),
        ("SELECT [{'a': 0::DECIMAL(9, 8), 'b': '[1]'::JSON}] FROM fees", [[{"a": "0.00000000", "b": [1]}]]),
        ("SELECT to_json([value, value + 12345678901234567]) FROM fees", [[0.12, "12345678901234567.12"]]),
        ("SELECT sum(value) = 0.124, coalesce(sum(value), 0.0) FROM fees", [False, "0.12"]),
        ("SELECT decimal_division(sum(value)::DECIMAL(18, 2), 7, 4) FROM fees", ["0.0171"]),
    ],
)
def test_result_is_exact_without_a_warning(ask, query, expected):
    status, output, errors = ask(query, "--json")
    assert (status, cells(output), errors) == (0, expected, "the state at position 1\n")


@pytest.mark.parametrize(
    ("query", "warning"),
    [
        ("SELECT (sum(credits) / 2)::DECIMAL(9, 2) FROM entries", "floats"),
        ("SELECT avg(credits) FROM entries", "floats"),
        ("COPY (SELECT credits / 3 FROM entries) TO 'thirds.csv'", "floats"),
        ("PIVOT entries ON key_2 USING avg(credits)", "cannot be checked"),
        ("COPY fees TO 'f.csv'; SELECT credits * value FROM entries, 'f.csv'", "cannot be checked"),
        ("COPY fees TO 'f.csv'; CREATE TEMP TABLE f AS FROM 'f.csv'; SELECT credits * value FROM entries, f", "floats"),
        ("SELECT median(value) FROM fees", "cuts its result to 2 places"),
        ("SELECT sum(credits) FROM entries UNION ALL SELECT sum(value) FROM fees", "rounds decimals to 2 places"),
        ("SELECT greatest(sum(value), 0.125) FROM fees", "rounds decimals to 2 places"),
        ("SELECT {'x': [sum(credits)]} FROM entries UNION ALL SELECT {'x': [sum(value)]} FROM fees", "rounds decimals to 2 places"),
    ],
)
def test_rounding_gets_a_warning(ask, query, warning):
    status, _, errors = ask(query)
    assert status == 0
    assert warning in errors


def test_numbers_that_fit_no_type_are_not_compared_as_text_unasked(ask):
    status, _, errors = ask("SELECT max(value) FROM shares")
    assert status == 2
    assert "shares.value_text is text" in errors


def test_catalog_has_the_containers_that_the_query_does_not_name(ask):
    tables = cells(ask("SELECT table_name FROM duckdb_tables() WHERE table_name != 'fees' ORDER BY lower(table_name)", "--json")[1])
    assert tables == ["empty", "entries", "notes", "reports", "shares", "Total_1", "total_2"]


@pytest.mark.parametrize(
    ("query", "status", "reason"),
    [
        (" ", 2, "empty"),
        ("SELECT 1 +", 2, "syntax error"),
        ("SELECT * FROM fees, entry", 2, "the service's tables are Total_1, empty, entries,"),
        ("SELECT credit FROM entries", 2, '"credit" not found'),
        ("SELECT key_1::DATE FROM entries", 1, "Conversion Error"),
        ("UPDATE fees SET value = 0", 1, "read-only"),
    ],
)
def test_wrong_query_gets_its_cause(ask, query, status, reason):
    found, output, errors = ask(query)
    assert (found, output) == (status, "")
    assert reason in errors


def test_csv_escapes_formulas_but_no_negative_number(ask):
    output = ask("SELECT notes.key AS \"@a\", -value AS fee, NULL AS nothing, '' AS empty FROM notes, fees", "--csv")[1]
    assert output == '"\'@a","fee","nothing","empty"\n"\' =1+1","-0.12",,""\n'


def test_table_keeps_the_names_of_columns_and_says_that_it_is_cut(ask):
    _, output, errors = ask("SELECT key_1 FROM entries, range(100)")
    assert (output.count("key_1"), output.count("007")) == (1, 100)
    assert "more than 100 rows" in errors


def test_written_files_are_private_and_readable_without_stretto(ask, tmp_path):
    assert ask("ATTACH 'finance.duckdb' AS f; COPY FROM DATABASE service TO f; COPY entries TO 'entries.parquet'")[:2] == (0, "")
    with duckdb.connect("finance.duckdb") as database:
        query = "SELECT (SELECT sum(value) FROM fees), sum(credits) FROM 'entries.parquet'"
        assert database.execute(query).fetchall() == [(Decimal("0.12"), Decimal("1.12345"))]
    assert {stat.S_IMODE(file.stat().st_mode) for file in tmp_path.iterdir()} == {0o600}


def test_containers_of_the_batteries_are_tables(ask, tmp_path):
    state = StateInProcess(Batteries)
    state.call("put", b"greeting", b"hello")
    state.call("put_job", "mail", b"welcome")
    file = state.back_up(tmp_path / "batteries.backup", f"{__name__}:Batteries")
    tables = cells(ask("SHOW TABLES", "--json", file=file)[1])
    assert ask("; ".join(f'FROM "{name}"' for name in tables), file=file)[0] == 0
    query = "SELECT decode(key), decode(value) FROM items; SELECT count(*) FROM jobs_ready"
    assert cells(ask(query, "--json", file=file)[1]) == ["greeting", "hello", 1]


def test_redis_store_is_refused(ask, tmp_path):
    file = StateInProcess(RedisStore).back_up(tmp_path / "redis.backup", "stretto.redis.store:RedisStore")
    status, _, errors = ask("SHOW TABLES", file=file)
    assert (status, "redis-cli" in errors) == (2, True)


@pytest.mark.own_python
@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGTERM, 130), (signal.SIGKILL, -9)])
def test_signal_ends_a_query_and_leaves_no_file(backup, tmp_path, number, status):
    query = "SELECT 'begun'; SELECT count(*) FROM entries, range(10_000_000_000_000) WHERE range % 7 = key_2"
    command = [*STRETTO, "data", "sql", query, "--from", backup, "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=os.environ | {"TMPDIR": str(tmp_path)}, process_group=0) as process:
        try:
            assert b"begun" in process.stdout.readline()
            assert [each.name for each in tmp_path.rglob("*") if each.is_file()] == []
            os.killpg(process.pid, number)
            assert process.wait(60) == status
        finally:
            process.kill()
    wait_for(lambda: not any(tmp_path.iterdir()))


def test_numbered_name_never_takes_that_of_another_field():
    assert distinct_names(["key", "key", "key_2", "Id", "id"]) == ["key", "key_3", "key_2", "Id_1", "id_2"]
