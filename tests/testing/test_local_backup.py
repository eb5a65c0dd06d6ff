"""`local(Service, backup=FILE)` runs methods on the data of a backup."""

import io
import pdb
import time

import pytest

from stretto import ConfigurationError, Map, OperationFailed, Service, Timers, operation, query
from stretto.core.config import Limits
from stretto.replication.messages import OPEN_SESSION, Request
from stretto.replication.rsm.sessions import session_from_results
from stretto.replication.rsm.state import ReplicatedState
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.storage.backup import Header, write
from stretto.testing import local

THEN_NS = 1_799_150_400 * 10**9


class Stock(Service):
    def __init__(self):
        self.units = Map[str, int]()
        self.expiries = Timers[str](self.expire)

    @operation
    def put(self, name: str, units: int) -> int:
        self.units[name] = units
        self.expiries.start(name, 60)
        return self.now_ns

    def expire(self, name: str) -> None:
        del self.units[name]

    @query
    def price(self, name: str) -> int:
        units = self.units.get(name, 100)
        return 100 // units


@pytest.fixture
def file(tmp_path):
    """A backup in which "tea" has no units, and expires in a minute."""
    state = ReplicatedState.at_first(ServiceMachine(Stock), Limits())
    state.set_cluster_id(bytes(16))
    session = session_from_results(state.append(Request(9, OPEN_SESSION, 0, 0, 0, ())))
    state.append(Request(9, session, 1, THEN_NS, 0, (ServiceCodec(Stock).encode("put", ["tea", 0]),)))
    state.commit_up_to(2)
    state.request_checkpoint(2)
    write(tmp_path / "backup", Header("stock", f"{__name__}:Stock", "adaptive", bytes(16).hex(), 2, 0), state.pieces())
    return tmp_path / "backup"


def test_a_failure_on_the_data_of_a_backup_has_its_cause_and_the_file_stays_unchanged(file):
    stored, stock = file.read_bytes(), local(Stock, backup=str(file))
    with pytest.raises(OperationFailed) as caught:
        stock.price("tea")
    assert isinstance(caught.value.__cause__, ZeroDivisionError)
    stock.put("tea", 4)
    assert (stock.price("tea"), file.read_bytes()) == (25, stored)


def test_the_clock_and_the_timers_go_on_from_the_last_call_of_the_backup(file):
    stock = local(Stock, backup=file)
    assert stock.put("jam", 1) == THEN_NS + 1_000_000
    stock.advance(59)
    with pytest.raises(OperationFailed):
        stock.price("tea")
    stock.advance(1)
    assert stock.price("tea") == 1


def test_the_upgrade_runs_on_the_data_of_the_backup(file):
    class Corrected(Stock):
        version = 2

        def upgrade(self, old):
            self.units["tea"] += 5

    assert local(Corrected, backup=file).price("tea") == 20


def test_a_debugger_stops_in_a_method_and_sees_the_data_of_the_backup(file):
    stock, output = local(Stock, backup=file), io.StringIO()
    commands = "tbreak Stock.put\ncontinue\np ('before', self.units[name])\nnext\np ('after', self.units[name])\ncontinue\n"
    debugger = pdb.Pdb(stdin=io.StringIO(commands), stdout=output, nosigint=True, readrc=False)
    debugger.run("stock.put('tea', 4)", {"stock": stock, "Stock": Stock})
    assert "('before', 0)" in output.getvalue()
    assert "('after', 4)" in output.getvalue()
    assert stock.price("tea") == 25


def test_code_with_a_defect_opens_a_backup_with_a_warning(file):
    class Stamping(Stock):
        @operation
        def stamp(self) -> None:
            self.units["stamp"] = time.time_ns()

    with pytest.warns(UserWarning, match="time_ns"):
        assert local(Stamping, backup=file).price("jam") == 1


def test_local_refuses_what_a_restore_refuses_and_a_check_of_determinism(file):
    class Unconverted(Stock):
        version = 2

    with pytest.raises(ConfigurationError, match="would become version 2 unconverted"):
        local(Unconverted, backup=file)
    with pytest.raises(ConfigurationError, match="absent"):
        local(Stock, backup=file.with_name("absent"))
    with pytest.raises(ValueError, match="leave out either"):
        local(Stock, backup=file, check_determinism=True)
