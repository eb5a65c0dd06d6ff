"""Runs a query on a backup, or on a copy of a cluster's state. The containers are tables in the read-only database `service`."""

import os
import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

import duckdb
from duckdb import StatementType

from stretto.cli.backup_dump import OpenBackup, checked_backup
from stretto.cli.shared.interrupts import ended_by_signals
from stretto.cli.shared.output import STDERR, ListProgress, echo
from stretto.cli.shared.scratch import scratch_directory
from stretto.cli.sql.columns import distinct_names
from stretto.cli.sql.results import print_result
from stretto.cli.sql.rounding import rounding_warnings
from stretto.cli.sql.tables import Table
from stretto.core.cluster_url import ConfigSource
from stretto.core.errors import ConfigurationError, StrettoError
from stretto.maintenance.backup_items import BackupItems
from stretto.services.reader import Sort
lazy from stretto.cli.shared.asking import load_present
lazy from stretto.maintenance.backup import copy_cluster
lazy from stretto.storage.backup import BackupStream

_SETTINGS: dict[str, Any] = {"autoinstall_known_extensions": False, "python_enable_replacements": False, "memory_limit": "512MB"}
"""The command may run beside a replica. Beyond its limit, DuckDB sorts and joins on disk."""

_ABOUT_ALL = re.compile(r"\b(show|database|information_schema|pragma\w*|(duckdb|pg|sqlite)_\w+)\b", re.IGNORECASE)
"""A query with such a word may concern tables that it does not name."""

_STATUS_COLUMNS = (["Success"], ["Count"])
"""The result of a statement such as SET or COPY, which is not printed."""

_BATCH_ROWS = 2_048
_POLL_S = 0.1
_NICENESS = 10


def query_backup(file: Path, query: str, form: str | None, *, owns_process: bool) -> None:
    """Print the results of a query; see `print_result`. Raises ConfigurationError if it is wrong, and StrettoError if it fails."""
    backup = checked_backup(file, owns_process=owns_process)
    with _session() as session:
        statements = session.parse(query)
        session.load(backup, query)
        session.run(statements, form)


def query_cluster(source: ConfigSource, query: str, form: str | None, *, owns_process: bool) -> None:
    """As `query_backup`. The copy has unmasked secrets, so it is a file without a name, and is gone before the query runs."""
    if owns_process:
        os.nice(_NICENESS)  # a replica on this machine gets the processors first
    with _session() as session:
        statements = session.parse(query)
        with TemporaryFile() as copy:
            copy_cluster(partial(load_present, source), None, partial(BackupStream, copy, "the temporary copy"), STDERR)
            session.load(BackupItems(Path(f"/dev/fd/{copy.fileno()}")), query)
        session.run(statements, form)


@contextmanager
def _session() -> Iterator[_Session]:
    with ExitStack() as stack:
        stack.enter_context(ended_by_signals())
        stack.callback(os.umask, os.umask(0o077))  # like a backup, a file that the query writes is private
        directory = stack.enter_context(scratch_directory())
        database = stack.enter_context(duckdb.connect(config=_SETTINGS | {"temp_directory": str(directory / "spill")}))
        session = _Session(database, directory, stack.enter_context(ThreadPoolExecutor(1)))
        try:
            yield session
        except duckdb.CatalogException as error:
            raise ConfigurationError(f"{_reason(error)}; the service's tables are {', '.join(session.table_names) or 'none'}") from None
        except (duckdb.ParserException, duckdb.SyntaxException, duckdb.BinderException) as error:
            raise ConfigurationError(_reason(error)) from None
        except duckdb.Error as error:
            raise StrettoError(_reason(error)) from None


class _Session:
    """One connection to DuckDB, with a directory for its files and a thread for its work."""

    def __init__(self, database: duckdb.DuckDBPyConnection, directory: Path, worker: ThreadPoolExecutor) -> None:
        self._database = database
        self._directory = directory
        self._worker = worker
        self._position = 0
        self.table_names: list[str] = []
        """Those of all containers, also the ones that are not loaded."""

    def parse(self, query: str) -> list[duckdb.Statement]:
        """This comes first, so that a mistake costs no copy."""
        if not (statements := self._database.extract_statements(query)):
            raise ConfigurationError("the query is empty; try: SHOW TABLES")
        return statements

    def load(self, stored: BackupItems, query: str) -> None:
        """Make a table of each container that the query may need."""
        backup = OpenBackup(stored, by_name=True)
        containers = backup.reader.containers
        if any(each.sort is Sort.OTHER for each in containers.values()):
            raise ConfigurationError("a Redis store has no tables; read it with redis-cli, through `stretto redis`")
        self._position, self.table_names = backup.position, distinct_names(containers)
        names = _needed(dict(zip(containers, self.table_names, strict=True)), query)
        tables = {each: Table(backup.reader, each, self._directory / f"{index}.jsonl") for index, each in enumerate(names)}
        file = self._directory / "service.duckdb"
        attach = f"ATTACH '{str(file).replace("'", "''")}' AS service"
        self._database.execute(f"SET TimeZone = 'UTC'; SET threads = 1; {attach}; USE service")  # each thread would buffer its own rows
        texts: list[str] = []
        with ListProgress(prints_meanwhile=False) as progress:
            for container, items in backup.items(tables, progress):
                tables[container].add(*items)
            for container, name in names.items():
                columns = self._wait_for(partial(tables[container].create, self._database, name), progress, f"making the table {name}")
                texts += (f"{name}.{column}" for column in columns)
        for column in texts:
            STDERR.warn(f"{column} is text, since some of its numbers or times fit no SQL type; cast it")
        self._database.execute(f"USE memory; DETACH service; {attach} (READ_ONLY); USE service; RESET threads")
        if os.name == "posix":
            file.unlink()

    def run(self, statements: list[duckdb.Statement], form: str | None) -> None:
        """Execute the statements, and print the rows of those that ask for some."""
        for statement in statements:
            warnings = rounding_warnings(self._database, statement)
            with ListProgress(prints_meanwhile=False) as progress:
                self._wait_for(partial(self._database.execute, statement), progress, "running the query")
            for warning in warnings:  # a wrong statement gets only its error
                STDERR.warn(warning)
            columns = self._database.description or []
            if statement.type == StatementType.SELECT or [name for name, *_ in columns] not in _STATUS_COLUMNS:
                with ListProgress() as progress:
                    print_result(columns, self._batches(progress), form)
        echo(f"the state at position {self._position:,}", err=True)

    def _batches(self, progress: ListProgress) -> Iterator[list[Any]]:
        while rows := self._wait_for(partial(self._database.fetchmany, _BATCH_ROWS), progress, "running the query"):
            progress.before_output()
            yield rows
        progress.before_output()

    def _wait_for[R](self, work: Callable[[], R], progress: ListProgress, what: str) -> R:
        """A thread that is within DuckDB may miss Ctrl-C, so another one does the work."""
        future = self._worker.submit(work)
        try:
            while wait([future], _POLL_S).not_done:
                progress.show(what, None)
        finally:
            while not future.done():
                self._database.interrupt()
                wait([future], _POLL_S)
        return future.result()


def _needed(names: dict[str, str], query: str) -> dict[str, str]:
    """Of the names of the tables by container, those that are whole words of the query; all, if that could be too few."""
    named = {container: name for container, name in names.items() if re.search(rf"(?<!\w){re.escape(name)}(?!\w)", query, re.IGNORECASE)}
    return named if named and not _ABOUT_ALL.search(query) else names


def _reason(error: duckdb.Error) -> str:
    """The error without its last line, whose arrows would point at nothing once the lines are joined."""
    return re.sub(r"\n *\^+\s*$", "", str(error))
