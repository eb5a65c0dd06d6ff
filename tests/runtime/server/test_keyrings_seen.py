"""Data does not open with a keyring that lacks a revocation or a rotation which it has seen."""

import errno
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import Mock

import pytest

from stretto.catalog import protocol
from stretto.core.config import ClusterConfig, Member
from stretto.core.errors import ConfigurationError
from stretto.runtime.local.cluster import LocalCluster
from stretto.runtime.net.key_file import holding_keys, keys_of
from stretto.runtime.server import keyrings_seen, replica
from stretto.runtime.server.keyrings_seen import KEYRINGS_SEEN, recording_keyring, refuse_outdated_keyring
from stretto.security.keys import new_keyring, revoked, rotated, write_keys
from support.waiting import wait_for

FIRST = new_keyring()
REVOKED = revoked(FIRST, "till")
SHOP = """
import stretto

class Shop(stretto.Service):
    @stretto.operation
    def price(self) -> int:
        return 1
"""


class Machine:
    """A key file and a data directory."""

    def __init__(self, folder):
        self.config = ClusterConfig((Member("127.0.0.1", 1),), durability="disk", keys=str(folder / "cluster.keys"))
        self.data, self.failures = folder / "data", Mock()
        self.data.mkdir()

    def install(self, keyring):
        write_keys(Path(self.config.keys), keyring)

    def reload(self, keyring):
        self.install(keyring)
        return keys_of(self.config)

    @contextmanager
    def running(self, keyring):
        self.install(keyring)
        refuse_outdated_keyring(self.config, self.data)
        with holding_keys(), recording_keyring(self.config, self.data, self.failures):
            yield

    def starts_with(self, keyring):
        try:
            with self.running(keyring):
                return True
        except ConfigurationError:
            return False


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


def test_data_opens_with_each_later_keyring_and_no_earlier_one(machine):
    keyrings = [FIRST, REVOKED]
    for _ in range(4):
        keyrings.append(rotated(keyrings[-1])[0])
    for count, keyring in enumerate(keyrings):
        assert machine.starts_with(keyring)
        assert not any(map(machine.starts_with, keyrings[:count]))


def test_a_change_is_recorded_as_soon_as_a_running_process_reads_it(machine):
    """The process may crash at any time."""
    with machine.running(FIRST):
        machine.reload(REVOKED)
        recorded = (machine.data / KEYRINGS_SEEN).read_bytes()
        assert machine.reload(FIRST) == REVOKED
    assert b"till" in recorded
    assert not machine.starts_with(FIRST)


def test_a_new_keyring_opens_the_data_and_clears_no_record(machine):
    assert [machine.starts_with(each) for each in (REVOKED, new_keyring(), FIRST, REVOKED)] == [True, True, False, True]


def test_a_rotation_does_not_make_up_for_a_lost_revocation(machine):
    other = rotated(FIRST)[0]
    assert [machine.starts_with(each) for each in (REVOKED, other, revoked(other, "till"))] == [True, False, True]


def test_a_revocation_takes_effect_on_a_full_disk_and_is_recorded_later(machine, monkeypatch):
    with machine.running(FIRST), monkeypatch.context() as patch:
        patch.setattr(keyrings_seen, "replace_file", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        assert machine.reload(REVOKED) == REVOKED
    machine.failures.record.assert_called_once()
    assert not machine.starts_with(FIRST)


def test_a_damaged_record_is_written_again(machine):
    (machine.data / KEYRINGS_SEEN).write_bytes(b"\xff{")
    assert [machine.starts_with(each) for each in (REVOKED, FIRST)] == [True, False]


def test_the_start_is_refused_before_any_file_changes(machine, monkeypatch):
    assert machine.starts_with(REVOKED)
    machine.install(FIRST)
    monkeypatch.setattr(replica, "_process", lambda log: pytest.fail("the replica starts"))
    with pytest.raises(ConfigurationError, match=r"older than the revocation of 'till', which the data in .* has seen"):
        replica.run_replica(protocol("adaptive"), machine.config, machine.config.places[0], object, data=machine.data, repair=True)
    assert [file.name for file in machine.data.iterdir()] == [KEYRINGS_SEEN]


@pytest.mark.thorough
@pytest.mark.own_python
def test_an_outdated_keyring_refuses_a_deployment_and_the_next_start(tmp_path, start_stretto):
    """A deployment restarts each replica, which would then stay down."""

    def stretto(line, succeeds=True):
        process = start_stretto(*line.split(), cwd=tmp_path)
        said = "".join(process.communicate(timeout=120))
        assert (process.returncode == 0) == succeeds, said
        return said

    source, file = tmp_path / "shop.py", tmp_path / "cluster.keys"
    source.write_text(SHOP)
    stretto("cluster init --service shop:Shop --replicas 1")
    earlier = file.read_bytes()
    with LocalCluster(tmp_path):
        stretto("cluster up")
        stretto("keys revoke till --unknown")
        wait_for(lambda: "keys changed" in (tmp_path / "replica-0.log").read_text(), "the replica reads the keyring")
        file.write_bytes(earlier)
        source.write_text(SHOP.replace("return 1", "return 20"))
        assert "older than the revocation of 'till'" in stretto("deploy", succeeds=False)
        assert stretto("call price").strip() == "1"
        stretto("cluster down")
        assert "older than the revocation of 'till'" in stretto("cluster up", succeeds=False)
