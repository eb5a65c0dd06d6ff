"""The page for operators: its commands are run on three machines, and the timeouts that `stretto check` asks for are enough."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import signal
import subprocess
from collections.abc import Callable
from math import ceil
from pathlib import Path

import pytest

from stretto.checkup.findings import EXCHANGES
from stretto.cli.main import run
from stretto.core.config import Timeouts, load_config
from stretto.lab.torture.namespaces import Network, host_address, replica_port
from stretto.runtime.admin.metrics import metrics_or_none
from stretto.runtime.local.cluster import in_service
from waiting import wait_for

DOCS = Path(__file__).parents[2] / "docs"
PAGE = (DOCS / "operations.md").read_text(encoding="utf-8")
COMMANDS = re.findall(r"^stretto (.*?) +# on (.*)$", PAGE, re.MULTILINE)
[UNIT] = re.findall(r"^ExecStart=stretto (.*)$", PAGE, re.MULTILINE)
[FILE] = re.findall(r"^```toml\n(.*?)^```$", (DOCS / "guide.md").read_text(encoding="utf-8"), re.MULTILINE | re.DOTALL)


class Machines:
    """Three machines with the addresses and files of the page. Each has a /var/lib/stretto of its own."""

    def __init__(self, network: Network, directory: Path, start_stretto: Callable[..., subprocess.Popen[str]]) -> None:
        self.network = network
        self.file = directory / "cluster.toml"
        self.file.write_text(FILE.replace("10.0.0.", host_address(0).removesuffix("1")))
        assert run(["keys", "new", str(directory / "cluster.keys")]) == 0
        self.config = load_config(self.file)
        self.data = [directory / f"data-{index}" for index in range(3)]
        self._start_stretto = start_stretto

    def start(self, index: int, command: str) -> subprocess.Popen[str]:
        """Begin a command of the page on a machine."""
        here = command.replace("/etc/stretto/cluster.toml", str(self.file)).replace("/var/lib/stretto", str(self.data[index]))
        with self.network.entered(replica_port(index)):
            return self._start_stretto(*shlex.split(here))

    def unit(self, index: int) -> subprocess.Popen[str]:
        """Start a replica as its unit does."""
        return self.start(index, UNIT.replace("10.0.0.1", host_address(index)))

    def output(self, index: int, command: str) -> tuple[int, str]:
        """The exit status and output of a command of the page."""
        process = self.start(index, command)
        output, errors = process.communicate(timeout=120)
        return process.returncode, output + errors

    def wait_until_served(self, *indices: int) -> None:
        with self.network.entered(replica_port(0)):
            wait_for(lambda: all(in_service(metrics_or_none(self.config, index)) for index in indices), "they serve")

    def wait_for_answers(self, *indices: int) -> None:
        with self.network.entered(replica_port(0)):
            wait_for(lambda: all(metrics_or_none(self.config, index) for index in indices), "they answer")


def interrupt(*processes: subprocess.Popen[str]) -> None:
    """Ctrl-C."""
    for process in processes:
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 0


@pytest.mark.thorough
def test_every_command_does_what_the_page_says(
    network: Network, tmp_path: Path, start_stretto: Callable[..., subprocess.Popen[str]]
) -> None:
    machines = Machines(network, tmp_path, start_stretto)
    where = {command: [int(address.rpartition(".")[2]) - 1 for address in hosts.split(", ")] for command, hosts in COMMANDS}
    serve, check, begin, put, get = where

    others = [machines.start(index, serve) for index in where[serve]]
    machines.wait_for_answers(*where[serve])

    def finds_only_times() -> bool:
        status, said = machines.output(where[check][0], check)
        findings = [line for line in said.splitlines() if line.startswith("- ")]
        assert status == bool(findings)
        return all("set timeouts." in line for line in findings)

    wait_for(finds_only_times, "the check finds more than times, which a busy machine explains")
    interrupt(*others)

    units = [machines.unit(index) for index in range(3)]
    machines.wait_for_answers(0, 1, 2)
    assert machines.output(where[begin][0], begin)[0] == 0
    assert machines.output(where[put][0], put) == (0, "")
    assert machines.output(where[get][0], get) == (0, "hello\n")

    lost = 1
    units[lost].kill()
    units[lost].wait()
    shutil.rmtree(machines.data[lost])
    units[lost] = machines.unit(lost)
    machines.wait_until_served(lost)
    interrupt(*units)


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("round_trip", "sync", "calls_a_second"),
    [(0.2, 1, 11_151), (0.2, 5, 2_371), (0.2, 35, 351), (0.2, 100, 122), (20, 0, 787), (100, 0, 158)],
)
def test_the_timeouts_fit_slow_networks_and_disks(round_trip, sync, calls_a_second, capsys):
    """With the times by the table the view never changes, and no fewer calls are made than with the default ones."""
    options = ["--seed", "3", "--operations", "3000", "--no-checks", "--json", f"--set=links.transit.base_ns={round_trip * 5e5:.0f}"]
    if sync:
        options += ["--durability=disk", "--set=disk.sync.kind=constant", f"--set=disk.sync.base_ns={sync * 1e6:.0f}"]
        options += ["--set=disk.sync.spread_ns=0"]
    exchange_ms = ceil(round_trip + 2 * sync)
    times = {key: max(getattr(Timeouts(), key), count * exchange_ms) for key, (count, _) in EXCHANGES.items()}
    rates = []
    for settings in ({}, times):
        assert run(["simulate", *options, *(f"--set=timeouts.{key}={value}" for key, value in settings.items())]) == 0
        report = json.loads(capsys.readouterr().out)
        rates.append(report["throughput_ops_s"])
    assert report["view_changes"] == 0
    assert rates[0] <= 1.03 * rates[1]  # runs with other timeouts draw other delays
    assert rates[1] == pytest.approx(calls_a_second, rel=0.3)
