"""`stretto backup dump` reads a backup by its description, unless that would misread it."""

import json
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from stretto import Map, Service, operation
from stretto.cli.main import run
from stretto.replication.messages import OPEN_SESSION, Request, StoredChunk
from stretto.storage.backup import read_header, read_records, write
from support.described_backups import StateInProcess

ITEMS = [{"container": "accounts", "key": number, "value": {"balance": 500}} for number in range(2_500)]


@dataclass
class Account:
    balance: int = 0


@dataclass
class EarlierAccount:
    cents: int = 0


class Bank(Service):
    def __init__(self):
        self.accounts = Map[int, Account]()

    @operation
    def fill(self) -> None:
        for number in range(len(ITEMS)):
            self.accounts[number] = Account(500)


class EarlierBank(Service):
    def __init__(self):
        self.accounts = Map[int, EarlierAccount]()

    @operation
    def fill(self) -> None: ...


def backup_of(kind, file, service):
    state = StateInProcess(Bank)
    state.call("fill")
    state.back_up(file, service, 8 if kind == "old" else 9, EarlierBank if kind == "other types" else Bank)
    if kind == "rescued":
        header, records = read_header(file), [*read_records(file, StoredChunk)]
        file.unlink()
        write(file, replace(header, position=2), [*records, Request(7, OPEN_SESSION, 1, 0, 0, ())])
    return str(file)


def test_described_backup_needs_no_code(tmp_path, capsys):
    assert run(["backup", "dump", backup_of("described", tmp_path / "backup", "gone:Bank")]) == 0
    assert [*map(json.loads, capsys.readouterr().out.splitlines())] == ITEMS


@pytest.mark.parametrize("kind", ["old", "other types", "rescued"])
def test_any_other_backup_is_loaded_by_its_code(kind, tmp_path, capsys):
    """Read by the description of `EarlierBank`, each account would have 0 cents."""
    assert run(["backup", "dump", backup_of(kind, tmp_path / "with", f"{__name__}:Bank")]) == 0
    assert [*map(json.loads, capsys.readouterr().out.splitlines())] == ITEMS
    assert run(["backup", "dump", backup_of(kind, tmp_path / "without", "gone:Bank")]) == 2
    output, errors = capsys.readouterr()
    assert not output
    assert "needs the service's code" in errors
