"""`read_backup` and `stretto backup dump` show the data of a backup."""

import json

import pydantic
import pytest

from stretto import Cell, ConfigurationError, List, Map, OperationFailed, Service, SortedSet, operation
from stretto.cli.main import run
from stretto.maintenance.restore import backup_for
from stretto.replication.messages import CONFIGURATION, Configuration, Request
from stretto.replication.records import Committed
from stretto.replication.rsm.config_entries import encode_configuration
from stretto.replication.rsm.state import ReplicatedState
from stretto.runtime.local.cluster import loopback_config
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.storage.backup import Header, write
from stretto.testing import read_backup
from support.timer_services import Alarms


class Seat(pydantic.BaseModel):
    owner: str = pydantic.Field(exclude=True)


class Seats(Service):
    def __init__(self):
        self.seats, self.rows, self.notes = Map[tuple[str, int], Seat](), SortedSet[str](), List[bytes]()
        self.numbers = Cell[list[int]]([])

    @operation
    def book(self, row: str, number: int) -> None:
        self.seats[row, number] = Seat(owner="Ada")
        self.rows.add(row)
        self.notes.append(b"\xff")
        self.numbers.value.append(number)

    def restored(self):
        self.seats.clear()


class Counted(Seats):
    version, previous = 2, Seats

    def upgrade(self, old):
        self.numbers.value.append(len(old.seats))


def backup_in(directory, service=f"{__name__}:Counted"):
    """A backup of version 1."""
    machine, file = ServiceMachine(Seats), directory / "seats.backup"
    state = ReplicatedState(machine, 1, 1)
    state.set_cluster_id(bytes(16))
    state.begin_with(bytes(16), [])
    machine.execute(ServiceCodec(Seats).encode("book", ["A", 7]), 1, 0)
    write(file, Header("seats", service, "adaptive", bytes(16).hex(), 1, 0), state.pieces())
    return file


def test_read_backup_upgrades_and_does_not_call_restored(tmp_path):
    expected = {"seats": {("A", 7): Seat(owner="Ada")}, "rows": ["A"], "notes": [b"\xff"], "numbers": [7, 1]}
    assert read_backup(backup_in(tmp_path), Counted) == expected


def test_read_backup_replays_the_restored_of_an_earlier_restore(tmp_path):
    """A rescued log may still have the entry at which that ran."""
    machine, file = ServiceMachine(Seats), tmp_path / "seats.backup"
    state = ReplicatedState(machine, 1, 1)
    state.set_cluster_id(bytes(16))
    machine.execute(ServiceCodec(Seats).encode("book", ["A", 7]), 1, 0)

    def entry(floor):
        return Request(0, CONFIGURATION, 1, 0, 0, (encode_configuration(Configuration(1, 1, cluster_version=6, number_floor=floor)),))

    state.begin_with(bytes(16), [entry(0), Committed(1, 1)])
    write(file, Header("seats", f"{__name__}:Seats", "adaptive", bytes(16).hex(), 1, 0), state.pieces())
    assert read_backup(file, Seats)["seats"]
    file.unlink()
    write(file, Header("seats", f"{__name__}:Seats", "adaptive", bytes(16).hex(), 2, 0), [*state.pieces(), entry(5), Committed(2, 2)])
    assert not read_backup(file, Seats)["seats"]


def test_read_backup_has_no_internal_container(tmp_path):
    state, file = ReplicatedState(ServiceMachine(Alarms), 1, 1), tmp_path / "alarms.backup"
    state.set_cluster_id(bytes(16))
    state.begin_with(bytes(16), [])
    write(file, Header("alarms", "support.timer_services:Alarms", "adaptive", bytes(16).hex(), 1, 0), state.pieces())
    assert [name for name in read_backup(file, Alarms) if name.startswith("alarms")] == ["alarms"]


def test_failed_upgrade_has_its_cause(tmp_path):
    class Broken(Counted):
        def upgrade(self, old):
            old.seats["B", 1]

    with pytest.raises(OperationFailed) as caught:
        read_backup(backup_in(tmp_path), Broken)
    assert isinstance(caught.value.__cause__, KeyError)


def test_class_that_lacks_a_container_is_refused(tmp_path):
    class Other(Seats):
        def __init__(self):
            pass

    with pytest.raises(ConfigurationError, match=r"that Other cannot read.*no container"):
        read_backup(backup_in(tmp_path), Other)


class Later(Seats):
    version = 2


def test_class_that_has_lost_its_upgrade_is_refused_unless_that_is_accepted(tmp_path, monkeypatch):
    with pytest.raises(ConfigurationError, match="of version 1 of Later, and would become version 2 unconverted") as refusal:
        read_backup(backup_in(tmp_path), Later)
    monkeypatch.setenv(*str(refusal.value).split()[-1].split("="))
    assert read_backup(tmp_path / "seats.backup", Later)["numbers"] == [7]


def test_rescued_log_needs_an_upgrade_only_if_it_has_calls_of_the_earlier_version(tmp_path):
    call = Request(9, 1, 1, 0, 0, (ServiceCodec(Seats).encode("book", ["A", 7]),))
    activation = Request(9, CONFIGURATION, 1, 0, 0, (encode_configuration(Configuration(2, 1)),))
    config = loopback_config(1, "adaptive", f"{__name__}:Later")
    for name, log in {"new": [activation, call], "old": [call, activation]}.items():
        write(tmp_path / name, Header("seats", config.service, "adaptive", "00", 2, 0), log)
    assert "executes 1 logged call" in backup_for(config, tmp_path / "new").description
    with pytest.raises(ConfigurationError, match="would become version 2 unconverted"):
        backup_for(config, tmp_path / "old")


def test_dump_prints_the_stored_version(tmp_path, capsys):
    assert run(["backup", "dump", str(backup_in(tmp_path))]) == 0
    assert [*map(json.loads, capsys.readouterr().out.splitlines())] == [
        {"container": "notes", "value": "/w=="},
        {"container": "numbers", "value": [7]},
        {"container": "rows", "value": "A"},
        {"container": "seats", "key": ["A", 7], "value": {"owner": "Ada"}},
    ]


@pytest.mark.parametrize(
    ("service", "end", "reason"),
    [
        (f"{__name__}:Seats", -1, "damaged or cut off"),
        ("nowhere:Seats", None, "cannot import"),
        ("stretto.core.state_machine:NullMachine", None, "no containers"),
    ],
)
def test_dump_refuses_what_it_cannot_read(tmp_path, capsys, service, end, reason):
    file = backup_in(tmp_path, service)
    file.write_bytes(file.read_bytes()[:end])
    assert run(["backup", "dump", str(file)]) == 2
    output, errors = capsys.readouterr()
    assert not output
    assert reason in errors
