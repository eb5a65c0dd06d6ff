"""The life of a cluster as the how-to pages tell it, on machines of their own: made and watched; a machine is
replaced, the service upgraded; the cluster grows, is backed up, lost, and restored. A program calls it until then, and no call fails."""

import os
import shutil
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event

import pytest

import stretto
from stretto.core.config import load_config
from stretto.lab.torture.namespaces import CLIENTS, Network, host_address, replica_port
from stretto.runtime.admin.metrics import fetch_metrics, is_normal, metrics_or_none
from support.forks import forked, outcome
from support.waiting import wait_for

RELEASES = Path(__file__).parent / "support" / "inventory"


class Machine:
    """A machine with a directory of its own, and at most one replica."""

    def __init__(self, network: Network, number: int, folder: Path) -> None:
        self.address = host_address(number)
        self.folder = folder / f"machine-{number}"
        self.folder.mkdir()
        self._network, self._host = network, replica_port(number)
        self._replica: subprocess.Popen[bytes] | None = None

    def receive(self, files: Mapping[str, bytes]) -> None:
        """What scp does."""
        for name, content in files.items():
            (self.folder / name).write_bytes(content)
            (self.folder / name).chmod(0o600)

    @property
    def place(self) -> str:
        """Where its replica listens."""
        return f"{self.address}:7000"

    def start(self, *options: str, release: str = "first") -> None:
        """Start the unit."""
        line = ["replica", "--config", "cluster.toml", "--at", self.place, "--data", "data", "--log", "log", *options]
        with self._network.entered(self._host):
            self._replica = forked(line, os.environ | {"PYTHONPATH": str(RELEASES / release)}, cwd=self.folder)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        """Stop the unit, or cut the power."""
        if self._replica is not None:
            self._replica.send_signal(how)
            self._replica.wait(30)
            self._replica = None

    def burn(self) -> None:
        """It is gone, with all that it had."""
        self.stop(signal.SIGKILL)
        shutil.rmtree(self.folder)
        self.folder.mkdir()


def configuration(machines: Sequence[Machine], name: str = "orders") -> bytes:
    """The file that the page shows, for these machines."""
    replicas = "".join(f'[[replicas]]\nhost = "{machine.address}"\nport = 7000\n\n' for machine in machines)
    return f'''name = "{name}"
service = "inventory:Inventory"
durability = "disk"
keys = "cluster.keys"

{replicas}
[multicast]
group = "239.83.84.1"
port = 7100

[http]
listen = "127.0.0.1:7200"
'''.encode()


class Operator:
    """An operator's machine with the keyring. A program with its own client key also runs there."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder / "operator"
        self.folder.mkdir()

    def run(self, *arguments: str) -> str:
        """Run a command, which must succeed."""
        status, output, errors = outcome(arguments, self.folder)
        assert status == 0, (arguments, output, errors)
        return output

    def write(self, content: bytes) -> dict[str, bytes]:
        """Write the configuration. Returns the files that each machine needs."""
        (self.folder / "cluster.toml").write_bytes(content)
        (self.folder / "shop.toml").write_bytes(content.replace(b"cluster.keys", b"shop.keys"))
        return {"cluster.toml": content, "cluster.keys": (self.folder / "cluster.keys").read_bytes()}

    def wait_until_all_serve(self) -> None:
        """Until all replicas are in service."""
        config = load_config(self.folder / "cluster.toml")
        wait_for(lambda: all(is_normal(metrics_or_none(config, index)) for index in range(config.n)), "a replica is not in service")

    def count(self) -> int:
        """How many apples there are."""
        return int(self.run("call", "--config", "cluster.toml", "count", "apples"))

    @contextmanager
    def watching(self) -> Iterator[Callable[[], float]]:
        """While the block runs, the dashboard does too. Gives a function that returns the latency that it shows, in seconds."""
        line = [sys.executable, "-m", "stretto", "dashboard", "--config", "cluster.toml"]
        with subprocess.Popen(line, cwd=self.folder, stdout=subprocess.PIPE, text=True) as dashboard:
            assert dashboard.stdout is not None
            address = dashboard.stdout.readline().split()[0]

            def latency() -> float:
                with urllib.request.urlopen(f"{address}/metrics", timeout=10) as answer:
                    lines = dict(line.rsplit(" ", 1) for line in answer.read().decode().splitlines() if not line.startswith("#"))
                return float(lines["stretto_call_median_seconds"])

            try:
                yield latency
            finally:
                dashboard.send_signal(signal.SIGINT)

    @contextmanager
    def calling(self) -> Iterator[list[int]]:
        """While the block runs, a program adds apples, one after the other. The list has their number at its end."""
        from inventory import Inventory  # type: ignore[import-not-found]

        ends, made = Event(), [0]
        with ThreadPoolExecutor(1) as thread, stretto.connect(self.folder / "shop.toml", request_timeout_ms=60_000) as cluster:

            def program() -> None:
                while not ends.is_set():
                    cluster.service(Inventory).change("apples", 1)
                    made[0] += 1

            running = thread.submit(program)
            try:
                yield made
            finally:
                ends.set()
            running.result(120)
        assert made[0] > 0


@pytest.fixture
def operator(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Operator]:
    """In this process too, the service is its first release."""
    monkeypatch.syspath_prepend(RELEASES / "first")
    monkeypatch.setenv("PYTHONPATH", str(RELEASES / "first"))
    yield Operator(tmp_path)
    sys.modules.pop("inventory", None)


@pytest.fixture
def machines(network: Network, tmp_path: Path) -> Iterator[list[Machine]]:
    """The test itself then runs on another machine, the operator's."""
    made = [Machine(network, number, tmp_path) for number in range(network.members)]
    try:
        with network.entered(CLIENTS):
            yield made
    finally:
        for machine in made:
            machine.stop(signal.SIGKILL)


@pytest.mark.release
@pytest.mark.thorough
@pytest.mark.parametrize("network", [5], indirect=True)
def test_cluster_survives_its_whole_lifecycle(operator: Operator, machines: list[Machine]) -> None:
    operator.run("keys", "new")
    operator.run("keys", "client", "shop")
    members = machines[:3]
    files = operator.write(configuration(members))
    for machine in members:
        machine.receive(files)
        machine.start()
    operator.run("begin", "--config", "cluster.toml")
    operator.wait_until_all_serve()

    with operator.calling() as apples, operator.watching() as latency:
        replace_a_machine(operator, members, machines[3])
        upgrade(operator, members)
        grow(operator, members, [machines[1], machines[4]])
        assert latency() > 0
    operator.run("backup", "make", "orders.backup", "--config", "cluster.toml")
    for machine in members:
        machine.burn()

    begin_with_backup(operator, machines[:3], "orders.backup")
    assert operator.count() == apples[0]


def join(operator: Operator, machine: Machine, release: str) -> None:
    """Start a new machine, which waits to be made a member."""
    machine.receive({name: (operator.folder / name).read_bytes() for name in ("cluster.toml", "cluster.keys")})
    machine.start(release=release)
    wait_for(lambda: machine.place in operator.run("member", "list", "--config", "cluster.toml"), "the new machine does not wait")


def replace_a_machine(operator: Operator, members: list[Machine], new: Machine) -> None:
    """One is lost with its disk, and another takes its place."""
    members[1].burn()
    join(operator, new, "first")
    operator.run("member", "replace", members[1].place, new.place, "--config", "cluster.toml")
    members[1] = new
    operator.wait_until_all_serve()


def grow(operator: Operator, members: list[Machine], new: Sequence[Machine]) -> None:
    """Two more machines, one of which has been a member before."""
    for machine in new:
        join(operator, machine, "second")
    operator.run("member", "add", *(machine.place for machine in new), "--config", "cluster.toml")
    members += new
    operator.wait_until_all_serve()


def upgrade(operator: Operator, members: list[Machine]) -> None:
    """Each replica gets the second release, while another one leads."""
    for index, machine in enumerate(members):
        operator.run("leader", "move", str((index + 1) % 3), "--config", "cluster.toml")
        machine.stop()
        machine.start(release="second")
        operator.wait_until_all_serve()
    config = load_config(operator.folder / "cluster.toml")
    wait_for(lambda: all(fetch_metrics(config, index)["version"] == 2 for index in range(3)), "version 2 is not active")


def begin_with_backup(operator: Operator, members: Sequence[Machine], backup: str) -> None:
    """A new cluster on machines that have nothing."""
    files = operator.write(configuration(members))
    for machine in members:
        machine.receive({**files, backup: (operator.folder / backup).read_bytes()})
        machine.start("--restore", backup, release="second")
    operator.run("begin", "--config", "cluster.toml")
    operator.wait_until_all_serve()
