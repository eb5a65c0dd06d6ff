"""The identity of a replica without a disk: one command line works for the bootstrap and for every restart."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.core.config import ClusterConfig
from stretto.core.errors import ConfigurationError
from stretto.runtime.admin.metrics import metrics_or_none
from stretto.runtime.datadir.identity_file import IdentityFile
from stretto.runtime.local.cluster import in_service, loopback_config
from support.bootstrap import begin
from support.forks import forked
from support.hosting import patient
from support.waiting import wait_for


def test_identity_is_stored_and_read_back(tmp_path: Path) -> None:
    new = IdentityFile(tmp_path / "made" / "here", 1, 3)
    assert new.first is None
    new.keep([7, 8, 9])
    new.keep([7, 8, 9])
    with pytest.raises(ConfigurationError, match="is in use by another replica process"):
        IdentityFile(tmp_path / "made" / "here", 1, 3)
    new.close()
    again = IdentityFile(tmp_path / "made" / "here", 1, 3)
    assert again.first == (7, 8, 9)
    again.close()


@pytest.mark.parametrize(
    ("index", "n", "content", "reason"),
    [
        (2, 3, None, "is the identity of replica 1 of 3, not of replica 2 of 3"),
        (1, 5, None, "is the identity of replica 1 of 3, not of replica 1 of 5"),
        (1, 3, b'{"replica":1', "is damaged"),
        (1, 3, b"\xff\xfe", "is damaged"),
        (1, 3, b"", "remove it, and start this replica again"),
    ],
)
def test_invalid_identity_file_is_refused(tmp_path: Path, index: int, n: int, content: bytes | None, reason: str) -> None:
    made = IdentityFile(tmp_path, 1, 3)
    made.keep([7, 8, 9])
    made.close()
    if content is not None:
        (tmp_path / "identity").write_bytes(content)
    with pytest.raises(ConfigurationError, match=reason):
        IdentityFile(tmp_path, index, n)


def test_unrelated_directory_is_refused(tmp_path: Path) -> None:
    (tmp_path / "log-0000000001.seg").touch()
    with pytest.raises(ConfigurationError, match=r"holds log-0000000001\.seg and no identity"):
        IdentityFile(tmp_path, 1, 3)


def test_a_new_file_system_is_an_empty_directory(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    identity = IdentityFile(tmp_path, 1, 3)
    identity.close()
    assert identity.first is None


def test_a_replica_that_has_only_read_its_keyring_starts_again_as_new(tmp_path: Path) -> None:
    (tmp_path / "keyrings-seen").write_text("{}")
    identity = IdentityFile(tmp_path, 1, 3)
    identity.close()
    assert identity.first is None


class Units:
    """Three replicas that are always started by the same line."""

    def __init__(self, directory: Path, config: ClusterConfig) -> None:
        self.directory = directory
        self.config = config
        self.file = directory / "cluster.toml"
        self.file.write_text(config.to_toml())
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, *indices: int) -> None:
        for index in indices:
            line = ["replica", "--config", str(self.file), "--index", str(index)]
            places = ["--data", str(self.directory / f"data-{index}"), "--log", str(self.log(index))]
            self.processes[index] = forked([*line, *places], stderr=subprocess.DEVNULL)

    def begin(self) -> None:
        self.start(0, 1, 2)
        begin(self.config)
        wait_for(lambda: self.serve(0, 1, 2), "the new cluster serves")

    def log(self, index: int) -> Path:
        return self.directory / f"{index}.log"

    def kill(self, *indices: int) -> None:
        for index in indices:
            self.processes[index].kill()
            self.processes.pop(index).wait()

    def serve(self, *indices: int) -> bool:
        return all(in_service(metrics_or_none(self.config, index)) for index in indices)


@pytest.fixture
def units(tmp_path: Path) -> Iterator[Units]:
    units = Units(tmp_path, patient(loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore")))
    try:
        yield units
    finally:
        units.kill(*list(units.processes))


@pytest.mark.processes
@pytest.mark.thorough
def test_same_command_line_starts_and_recovers(units: Units) -> None:
    units.begin()
    with stretto.connect(units.config) as client:
        store = client.service(KeyValueStore)
        store.put(b"a", b"1")
        for index in (0, 1, 2):
            units.kill(index)
            units.start(index)
            wait_for(lambda index=index: units.serve(index), "it recovers")
        assert store.get(b"a") == b"1"


@pytest.mark.processes
@pytest.mark.thorough
def test_majority_without_state_reports_the_remedy(units: Units) -> None:
    units.begin()
    units.kill(0, 1, 2)
    units.start(0, 1, 2)
    wait_for(lambda: all("no member has any state" in units.log(index).read_text() for index in range(3)), "they say that all is lost")
    with pytest.raises(stretto.StrettoError, match="has been in service"):
        begin(units.config)
    units.kill(0, 1, 2)
    for index in range(3):
        (units.directory / f"data-{index}" / "identity").unlink()
    units.begin()


@pytest.mark.processes
@pytest.mark.thorough
def test_replica_with_another_cluster_id_exits_with_an_error(units: Units) -> None:
    units.begin()
    old = (units.directory / "data-2" / "identity").read_bytes()
    units.kill(0, 1, 2)
    for index in range(3):
        (units.directory / f"data-{index}" / "identity").unlink()
    units.begin()
    units.kill(2)
    (units.directory / "data-2" / "identity").write_bytes(old)
    units.start(2)
    assert units.processes[2].wait(60) == 1
    assert "the other replicas have a different cluster ID" in units.log(2).read_text()
    (units.directory / "data-2" / "identity").unlink()


@pytest.mark.processes
def test_a_replica_in_memory_refuses_the_data_of_a_disk_beside_its_identity(units):
    """The identity is left from the time before the cluster had disks."""
    data = units.directory / "data-0"
    identity = IdentityFile(data, 0, 3)
    identity.keep([7, 8, 9])
    identity.close()
    (data / "log-0000000001.seg").touch()
    units.start(0)
    assert units.processes[0].wait(60) == 2
