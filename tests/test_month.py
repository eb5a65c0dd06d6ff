"""A month of a service, by the steps of the manual, with real processes and keys.

Two sellers call a guarded shop. A timer packs each sale, a worker ships it, and a watcher follows the progress. Under that load the shop
is edited three times, loses a machine, and suffers a mistake that a rewind and a restore undo. No call of a program may fail.
"""

import json
import shutil
import subprocess
import sys
from collections import Counter
from itertools import groupby
from pathlib import Path

import pytest

from support.machines import Machines
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.thorough, pytest.mark.release, pytest.mark.own_python, pytest.mark.timeout(1_200)]

FIRST_DAY = Path(__file__).parent / "support" / "month"
SELLERS = ("till", "web")
WRITERS = {"till": "seller", "web": "seller", "courier": "worker"}
"""The programs that change the data, by the names of their keys."""

FIELD = {
    "    charge: int\n": '    charge: int\n    wrapping: str = "none"\n',
    "self.caller, charge))": 'self.caller, charge, "paper"))',
}
CONVERSION = {
    "class Shop(Queues):\n": """class Shop(Queues):
    version = 2

    def upgrade(self, old: int) -> None:
        self.cents.update((seller, round(euros * 100)) for seller, euros in self.euros.items())

""",
    "SortedMap[str, float]()": "SortedMap[str, float](until=2)\n        self.cents = SortedMap[str, int]()",
    "euros[self.caller] = self.euros.get(self.caller, 0.0) + charge": "cents[self.caller] = self.cents.get(self.caller, 0) + charge * 100",
}
FIX = {"POSTAGE = 40": "POSTAGE = 4"}


def test_every_acknowledged_call_of_a_month_is_there_once_under_its_callers_name(shop):
    open_the_shop(shop)
    shop.deploy(FIELD)
    convert_between_backups(shop)
    shop.deploy(FIX)
    replace_a_lost_leader(shop)
    make_a_mistake(shop)
    check_the_history(shop, shop.acknowledged(), deployments=3)
    rewound = go_back_to_before_the_mistake(shop)
    work_until_all_is_shipped(shop)
    check_the_history(shop, shop.acknowledged() - rewound, deployments=0)
    check_the_data(shop)
    check_the_watcher(shop)
    check_the_guard(shop)


def open_the_shop(shop):
    shop.machines.configure(3, "shop:Shop", durability="disk", has_keys=True)
    for key in (*WRITERS, "cron"):
        shop.run("keys client", key)
    shop.run("keys client display --role reader")
    shop.begin()
    check_the_guard(shop)
    shop.start("watcher", "display")
    shop.start_writers()


def convert_between_backups(shop):
    acknowledged = shop.acknowledged()
    shop.run("backup make euros.backup")
    shop.deploy(CONVERSION)
    shop.run("backup make cents.backup")
    assert acknowledged <= shop.calls_in("euros.backup") <= shop.calls_in("cents.backup")


def replace_a_lost_leader(shop):
    machines, lost, new = shop.machines, shop.members[1], shop.machines.places[3]
    shop.run("leader move 1")
    machines.end(lost)
    shutil.rmtree(machines.data(lost))
    shop.trade()
    machines.start(new)
    wait_for(lambda: new in shop.run("member list"), "the members do not know of the new machine")
    shop.run("member replace", lost, new)
    shop.members[1] = new
    shop.wait_until_healthy()
    shop.trade()


def make_a_mistake(shop):
    """The trade goes on for a while, until somebody notices and stops the programs."""
    assert shop.call_as("cron", "waive_charges")[0] == 0
    shop.trade()
    assert shop.data("sales")[0]["charge"] == 0
    shop.stop_writers()


def go_back_to_before_the_mistake(shop):
    """Returns the calls that the rewound state has. The others are repeated with their own keys."""
    machines = shop.machines
    for member in shop.members:
        machines.processes[member].terminate()
    assert [machines.processes[member].wait(120) for member in shop.members] == [0, 0, 0]

    histories = {member: shop.history(member) for member in shop.members}
    (mistake,) = {line["position"] for lines in histories.values() for line in lines if line.get("key") == "cron"}
    later = {member: shop.listing(member, "--since", str(mistake), "--results") for member in shop.members}
    best = max(shop.members, key=lambda member: len(later[member]))
    (machines.folder / "later.jsonl").write_text(later[best])
    shop.run(f"backup rewind --before {mistake}", machines.data(best), "before.backup")
    shop.run("backup verify before.backup")
    rewound = shop.calls_in("before.backup")
    assert rewound == calls_of(line for line in merged(histories.values()) if line["position"] < mistake) < shop.acknowledged()

    for member in shop.members:
        machines.data(member).rename(f"{machines.data(member)}.old")
    shop.begin("--restore", "before.backup")
    for key in WRITERS:
        shop.start("repeater", key)
    for key in WRITERS:
        assert shop.programs.pop(key).wait(120) == 0
    return rewound


def work_until_all_is_shipped(shop):
    shop.start_writers()
    shop.stop_writers(SELLERS)
    done = [sum(len(shop.replies(key)) for key in SELLERS)] * 3
    shop.wait_for(lambda: shop.replies("display")[-1] == done, "the watcher does not see each sale packed and shipped")
    shop.stop_writers(["courier"])


def check_the_history(shop, calls, deployments):
    """A history may have gaps, as that of a new member has. Together they have each call, and they agree on its position."""

    def lines():
        return merged(map(shop.history, shop.members))

    wait_for(lambda: calls_of(lines()).total() >= calls.total(), "the last calls are not listed")
    listed = lines()
    assert calls_of(listed) == calls
    assert sum("old_code" in line for line in listed) == deployments


def check_the_data(shop):
    sales = shop.data("sales")
    assert callers_of(sales + shop.data("shipments")) == shop.acknowledged()
    assert callers_of(shop.data("packings")) == Counter((sale["reference"], "operator") for sale in sales)

    charges = {reply["reference"]: reply["charge"] for key in SELLERS for reply in shop.replies(key)}
    assert {sale["reference"]: sale["charge"] for sale in sales} == charges
    assert shop.data("cents") == [100 * sum(reply["charge"] for reply in shop.replies(key)) for key in SELLERS]
    periods = [period for period, _ in groupby((sale["wrapping"], sale["charge"]) for sale in sales)]
    assert periods == [("none", 50), ("paper", 50), ("paper", 14)], "each edit applies from one call on"


def check_the_watcher(shop):
    """It has run all month. Only the restore may take it back in time, and must tell it so."""
    seen = shop.replies("display")
    assert seen.count("reset") == 1
    for values in (seen[: seen.index("reset")], seen[seen.index("reset") + 1 :]):
        assert all(list(counts) == sorted(counts) for counts in zip(*values, strict=True))


def check_the_guard(shop):
    status, _, errors = shop.call_as("till", "waive_charges")
    assert status == 1
    assert "may not call waive_charges" in errors


def callers_of(records):
    return Counter((record["reference"], record["caller"]) for record in records)


def calls_of(lines):
    return Counter((line["arguments"]["reference"], line["key"]) for line in lines if line.get("method") in {"sell", "ship"})


def merged(histories):
    """The lines of each position that any of the histories has."""
    positions = {}
    for history in histories:
        for position, group in groupby(history, lambda line: line["position"]):
            lines = list(group)
            assert positions.setdefault(position, lines) == lines
    return [line for position in sorted(positions) for line in positions[position]]


def json_lines(text):
    """Leaves out a last line that is still being written."""
    return [json.loads(line) for line in text.split("\n")[:-1]]


class RunningShop:
    """The operator's view of the cluster and its programs, which share one directory. A call is a pair of its reference and its key."""

    def __init__(self, machines):
        self.machines = machines
        self.members = machines.places[:3]
        self.programs = {}

    def run(self, command, *arguments):
        return self.machines.run(*command.split(), *map(str, arguments))

    def call_as(self, key, method):
        (self.machines.folder / f"{key}.toml").write_text(self.machines.file.read_text().replace("cluster.keys", f"{key}.keys"))
        return self.machines.outcome("call", "--config", f"{key}.toml", method)

    def begin(self, *options):
        for member in self.members:
            self.machines.start(member, *options)
        self.run("begin")
        self.wait_until_healthy()

    def wait_until_healthy(self):
        wait_for(lambda: self.machines.outcome("status")[0] == 0, "`stretto status` does not exit with 0")

    def deploy(self, edits):
        """Edit the service and deploy it, while the programs keep running with the code of their start."""
        file = self.machines.folder / "shop.py"
        source = file.read_text()
        for old, new in edits.items():
            assert source.count(old) == 1
            source = source.replace(old, new)
        file.write_text(source)
        assert "to 3 replicas" in self.run("deploy")
        self.trade()

    def start(self, program, key):
        with (self.machines.folder / f"{key}.replies").open("a") as replies:
            self.programs[key] = subprocess.Popen([sys.executable, "programs.py", program, key], cwd=self.machines.folder, stdout=replies)

    def start_writers(self):
        for key, program in WRITERS.items():
            self.start(program, key)
        self.trade()

    def stop_writers(self, keys=WRITERS):
        for key in keys:
            self.programs[key].terminate()
            assert self.programs[key].wait(120) == 0
            del self.programs[key]

    def trade(self):
        """Wait until each writer has had some more replies, and the watcher has seen a change."""
        goals = {key: len(self.replies(key)) + (10 if key in WRITERS else 1) for key in self.programs}
        self.wait_for(lambda: all(len(self.replies(key)) >= goal for key, goal in goals.items()), "a program gets no replies")

    def wait_for(self, condition, what):
        def holds():
            assert not [key for key, process in self.programs.items() if process.poll() is not None], "a program has failed"
            return condition()

        wait_for(holds, what)

    def replies(self, key):
        return json_lines((self.machines.folder / f"{key}.replies").read_text())

    def acknowledged(self):
        return Counter((reply["reference"], key) for key in WRITERS for reply in self.replies(key))

    def data(self, container):
        return [item["value"] for item in json_lines(self.run("data list --json", container))]

    def calls_in(self, backup):
        items = json_lines(self.run("backup dump", backup))
        return callers_of(item["value"] for item in items if item["container"] in {"sales", "shipments"})

    def listing(self, member, *options):
        status, output, errors = self.machines.outcome("log", "calls", str(self.machines.data(member)), *options)
        assert status == 0 or (status == 1 and "lacks the calls" in errors), errors
        return output

    def history(self, member):
        return json_lines(self.listing(member))


@pytest.fixture
def shop(tmp_path):
    for file in FIRST_DAY.glob("*.py"):
        shutil.copy(file, tmp_path)
    with Machines(tmp_path, 4, can_deploy=True) as machines:
        shop = RunningShop(machines)
        yield shop
        for process in shop.programs.values():
            process.kill()
            process.wait()
