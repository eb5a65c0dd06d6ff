"""What the commands say about a service that is written wrongly, and the way back."""

import json
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

import stretto
from stretto.core.errors import OutcomeUnknown
from stretto.runtime.local.cluster import LocalCluster
from support.waiting import wait_for

pytestmark = pytest.mark.thorough

SHOP = """
import dataclasses, uuid, stretto

@dataclasses.dataclass(frozen=True)
class Account:
    balance: int = 0

class Shop(stretto.Service):
    def __init__(self) -> None:
        self.account = Account()
        self.orders = stretto.SortedMap[str, str]()

    @stretto.operation
    def place(self, item: str) -> str:
        self.orders[key := str(uuid.uuid4())] = item  # not stored, says this comment to the scan
        return key

    @stretto.operation
    def add(self, item: str) -> None:
        self.orders[item] = item

    @stretto.query
    def listing(self) -> dict[str, str]:
        return dict(self.orders.items())
"""


def run(line: str, *, succeeds: bool | None = True) -> str:
    """The output of a command. Each has its own process, which imports the service again."""
    done = subprocess.run([sys.executable, "-m", "stretto", *line.split()], capture_output=True, text=True, timeout=120, check=False)
    assert succeeds in (None, done.returncode == 0), done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture
def source(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    yield tmp_path / "shop.py"
    LocalCluster(tmp_path).stop()


@pytest.mark.processes
def test_commands_name_a_mutable_attribute(source):
    source.write_text(SHOP.replace("Account()", "iter(range(9))"))
    for command in ("cluster init --service shop:Shop", "cluster up", "status"):
        output = " ".join(run(command).split())
        assert output.count("Shop.account is mutable") == 1
        assert "Keep state in a Cell" in output
        assert "UserWarning" not in output


@pytest.mark.processes
def test_a_killed_cluster_with_different_data_starts_and_says_so_until_a_rescue(source):
    source.write_text(SHOP)
    run("cluster init --service shop:Shop --durability disk")
    run("cluster up")
    run("call add before")
    cluster = LocalCluster(source.parent)
    with stretto.connect(cluster.file) as client, pytest.raises(OutcomeUnknown):
        client.within(2_000).execute(msgspec.msgpack.encode(["place", "tea"]))
    wait_for(lambda: "calls fail if their results differ" in run("status", succeeds=None), "the warning")
    run("call add after")
    assert json.loads(run("status --json", succeeds=False))["calls_complete"]
    for index in range(3):
        cluster.kill(index)

    run("cluster up")
    wait_for(lambda: "differ" in run("status", succeeds=None), "the warning after the restart")
    run("status", succeeds=False)
    run("cluster down")
    source.write_text(SHOP.replace("uuid.uuid4()", "len(self.orders)"))
    directories = [f"replica-{index}.data" for index in range(3)]
    run(f"backup rescue {' '.join(directories)} rescued.backup")
    for directory in directories:
        Path(directory).rename(f"{directory}.old")
    run("cluster up --restore rescued.backup")

    run("call place milk")
    for index in range(3):
        cluster.kill(index)
    run("cluster up")
    listing = json.loads(run("call --json listing"))["result"]
    assert [listing.pop(key) for key in ("before", "after", "3")] == ["before", "after", "milk"]
    assert [(len(key), item) for key, item in listing.items()] == [(36, "tea")]  # the UUID of one replica
