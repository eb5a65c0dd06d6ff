"""An operator's other tasks on real processes, while one or two replicas are appliers, and then through the switch."""

import json
import re
import shutil
import subprocess
import sys

import pytest

from stretto.runtime.net.ports import free_ports
from support import forks
from support.full_disks import fill
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.thorough]

OLD = """\
import dataclasses, time, stretto, stretto.batteries

@dataclasses.dataclass
class Booking:
    total: int

class App(stretto.batteries.Locks):
    def __init__(self) -> None:
        super().__init__()
        self.bookings = stretto.Map[int, Booking]()
        self.ticks = stretto.Timers[int](self._tick)
        self.fees = stretto.List[int]()
        self.notes = stretto.Map[int, bytes]()

    @stretto.operation
    def charge(self, key: int) -> None:
        self.bookings[key] = Booking(100 + FEE)

    @stretto.operation
    def note(self, key: int) -> None:
        self.notes[key] = bytes(50_000)

    @stretto.operation
    def tick(self) -> None:
        self.ticks.start(0, 0.1)

    def _tick(self, key):
        self.fees.append(FEE)
        self.ticks.start(key + 1, 0.1)

    @stretto.operation
    def wait(self) -> None:
        self.bookings.clear()
        time.sleep(1e6)

    @stretto.query
    def totals(self) -> list[int]:
        return [self.bookings[key].total for key in range(len(self.bookings))]

    @stretto.query
    def fired(self) -> tuple[list[int], bool]:
        return list(self.fees), len(self.fees) in self.ticks

FEE = 0
"""
NEW = OLD.replace("total: int", "total: int\n    paid: int = 0").replace(
    "\nFEE = 0",
    """
    version = 2

    def upgrade(self, old):
        if old < 2:
            self.bookings[0] = Booking(self.bookings[0].total + 1)

FEE = 5""",
)
"""It edits a method, adds a field, and has an `upgrade`."""


@pytest.fixture
def rollout(project):
    """A cluster with one booking, and the new files, with which no replica has restarted yet."""
    project.start("--durability disk", OLD, first_call="charge 0")
    return project


def restart(project, *indices):
    project.edit(NEW)
    for index in indices:
        project.restart(index)


def count_appliers(project):
    return sum(bool(each["metrics"] and each["metrics"]["is_applier"]) for each in project.cluster.status())


def call(project, line):
    return json.loads(project.run(f"call --json {line}"))["result"]


def start_observer(project, start_stretto, name):
    address = f"127.0.0.1:{free_ports('127.0.0.1', 1)[0]}"
    return address, start_stretto("replica", "--at", address, "--data", f"{name}.data", "--log", f"{name}.log", cwd=project.directory)


def totals_in(project, backup):
    return sorted(map(int, re.findall(r'"total":(\d+)', project.run(f"backup dump {backup}"))))


def totals_at(project, observer, backup):
    wait_for(lambda: forks.outcome(["backup", "make", "--from", observer, backup], project.directory)[0] == 0, "the observer serves")
    return totals_in(project, backup)


def test_a_lease_is_kept_and_each_timer_fires_once(rollout, start_stretto):
    holding = [sys.executable, "-c", "print(flush=True); input()"]
    holder = start_stretto("lock", "--ttl", "30", "report", "--", *holding, stdin=subprocess.PIPE, cwd=rollout.directory)
    assert holder.stdout.readline() == "\n"
    call(rollout, "tick")
    for index, fee in (2, 0), (1, 0), (0, 5):
        restart(rollout, index)
        count = len(call(rollout, "fired")[0])
        wait_for(lambda: fee in call(rollout, "fired")[0][count:], "timers fire")  # noqa: B023
        assert forks.outcome(["lock", "--timeout", "0", "report", "--", "true"], rollout.directory)[0] == 75
    fees, is_next_pending = call(rollout, "fired")
    assert (fees, is_next_pending) == (sorted(fees), True)
    errors = holder.communicate("\n", timeout=60)[1]
    assert holder.returncode == 0, errors
    rollout.run("lock --timeout 0 report -- true")


@pytest.mark.release
def test_the_old_observer_serves_until_the_switch_and_the_new_one_from_then_on(rollout, start_stretto):
    old, old_process = start_observer(rollout, start_stretto, "old")
    assert totals_at(rollout, old, "first") == [100]
    restart(rollout, 2, 1)
    new, _ = start_observer(rollout, start_stretto, "new")
    rollout.await_status(0, ", and answers nothing")
    call(rollout, "charge 1")
    assert totals_at(rollout, old, "second") == [100, 100]
    restart(rollout, 0)
    call(rollout, "charge 2")
    assert "start this process with the active code" in old_process.communicate(timeout=60)[1]
    assert totals_at(rollout, new, "third") == [100, 101, 105]


@pytest.mark.release
def test_an_endless_operation_is_skipped_beside_appliers(rollout, start_stretto):
    for index in 2, 1, 0:
        restart(rollout, index)
        assert count_appliers(rollout) == (3 - index) % 3
        caller = start_stretto("call", "wait", cwd=rollout.directory)
        found = []
        wait_for(lambda: found.extend(re.findall(r"\((\d+:\d+)\)", "".join(forks.outcome(["status"], rollout.directory)[1:]))) or found)  # noqa: B023
        assert "is skipped" in rollout.run(f"log skip {found[0]}")
        assert "skipped" in caller.communicate(timeout=60)[1]
        call(rollout, f"charge {3 - index}")
    assert call(rollout, "totals") == [101, 100, 100, 105]
    rollout.await_status(0)


@pytest.mark.release
@pytest.mark.parametrize("full", [2, 0], ids=["applier", "last executor"])
def test_a_disk_fills_up(small_disks, project, full):
    disk = small_disks("disk", 8)
    (disk / "data").mkdir()
    (project.directory / f"replica-{full}.data").symlink_to(disk / "data")
    project.start("--durability disk", OLD, first_call="charge 0")
    restart(project, 2, 1)
    fill(disk)

    def is_full():
        forks.outcome(["call", "note", "0"], project.directory)  # it may be refused
        return project.cluster.status()[full]["metrics"]["disk_full"]

    wait_for(is_full, "the replica notices")
    if full:
        call(project, "charge 1")
        restart(project, 0)
    else:
        project.cluster.end(0)
        wait_for(lambda: not count_appliers(project), "the others switch")
    call(project, "charge 1")
    (disk / "filler").unlink()
    project.run("cluster up")
    project.await_status(0)
    project.cluster.end(1)
    call(project, "charge 2")
    assert call(project, "totals") == [101, 105, 105]


@pytest.mark.release
@pytest.mark.parametrize("source", ["a running applier", "an applier's directory", "a backup"])
def test_the_data_is_rescued_and_restored_with_either_code(rollout, source):
    restart(rollout, 2, 1)
    call(rollout, "charge 1")
    rollout.run("backup make saved")
    wait_for(lambda: len({each["metrics"]["committed"] for each in rollout.cluster.status()}) == 1, "all have the call")
    if source != "a backup":
        (rollout.directory / "saved").unlink()
    if source == "a running applier":
        for index in 1, 0:
            rollout.cluster.kill(index)
        rollout.run(f"backup rescue 127.0.0.1:{rollout.cluster.config.replicas[2].port} saved")
    rollout.run("cluster down")
    if source == "an applier's directory":
        rollout.run("backup rescue replica-2.data saved")
    for code, totals in (OLD, [100, 100, 100]), (NEW, [101, 100, 105]):
        for directory in rollout.cluster.data:
            shutil.rmtree(directory)
        rollout.edit(code)
        rollout.run("cluster up --restore saved")
        call(rollout, "charge 2")
        assert call(rollout, "totals") == totals
        rollout.run("cluster down")
