"""What `stretto data sql`, `backup dump` and `log calls` cost with many payments and their index.

    python tests/scale/data_tools.py backup --old PATH/TO/0.9/bin/stretto   # CPU time and memory, beside that release's dump
    python tests/scale/data_tools.py live     # the longest call at 200 writes a second, during a query and during a backup
    python tests/scale/data_tools.py story    # one record's story among 100,000 calls

TMPDIR chooses the disk.
"""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import chdir, contextmanager
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import click
from ledger import Ledger, Payment
from msgspec import Raw, msgpack

import stretto
from stretto.runtime.local.cluster import LocalCluster, loopback_config
lazy from stretto.runtime.admin.metrics import status_or_silent
lazy from support.described_backups import StateInProcess

_FOLDER = Path(__file__).resolve().parent
sys.path.append(str(_FOLDER.parent))

SERVICE, PAYERS, WRITES_PER_S, CALLS_IN_PIPELINE = "ledger:Ledger", 1_000, 200, 16
STRETTO = [sys.executable, "-m", "stretto"]
SUM = ["data", "sql", "SELECT payer, sum(amount) FROM payments GROUP BY payer", "--csv"]


class Cost(NamedTuple):
    wall_s: float
    cpu_s: float
    megabytes: float
    lines: int

    def __str__(self) -> str:
        return f"{self.cpu_s:.2f} s of CPU, {self.wall_s:.2f} s in all, {self.megabytes:.0f} MB, {self.lines:,} lines"


def _write_backups(payments: int, names: dict[int, str]) -> None:
    """Fill the containers directly, which takes a tenth of the time of calls. `names`: the file for each cluster version."""
    state, balances, stored = StateInProcess(Ledger), {"house": Decimal(0)}, []
    for number in range(1, payments + 1):
        payer, amount = f"payer {number % PAYERS}", Decimal(number * 7_919 % 100_000 + 1).scaleb(-2)
        balances[payer], balances["house"] = balances.get(payer, 0) - amount, balances["house"] + amount
        payment = Payment(payer, amount, datetime.fromtimestamp(1_800_000_000 + number, UTC), tags=["card"] * (number % 2))
        stored.append((number, Raw(msgpack.encode(payment))))
    ledger = state.machine.service
    ledger.payments.restore(stored)
    ledger.balances.restore(sorted(balances.items()))
    ledger.by_state.restore([("open", number) for number in range(1, payments + 1)])
    ledger.last.restore(payments)
    for cluster_version, name in names.items():
        state.back_up(Path(name).resolve(), SERVICE, cluster_version)


@contextmanager
def _backups(payments: int, names: dict[int, str]) -> Iterator[None]:
    """Enter a new directory with these backups. Another process writes them, since a child's peak of memory includes its parent's."""
    os.environ["PYTHONPATH"] = str(_FOLDER)
    with TemporaryDirectory() as directory, chdir(directory):
        with ProcessPoolExecutor(1) as pool:
            pool.submit(_write_backups, payments, {version: f"{directory}/{name}" for version, name in names.items()}).result()
        yield


@contextmanager
def _cluster(payments: int, replicas: int) -> Iterator[tuple[LocalCluster, stretto.Cluster]]:
    config = loopback_config(replicas, "adaptive", SERVICE, durability="disk")
    with _backups(payments, {9: "backup"}), LocalCluster.create(Path.cwd(), config) as cluster:
        cluster.start(restore=Path("backup").resolve())
        while any(status_or_silent(config, index).why_not_ready for index in range(replicas)):  # a story begins at that checkpoint
            time.sleep(0.1)
        with stretto.connect(config, request_timeout_ms=120_000) as client:
            yield cluster, client


def _cost_of(*command: object) -> Cost:
    began_s = time.perf_counter()
    with open("output", "w+b") as output, subprocess.Popen([*map(str, command)], stdout=output) as process:
        _, status, usage = os.wait4(process.pid, 0)
        wall_s = time.perf_counter() - began_s
        assert status == 0, command
        output.seek(0)
        return Cost(wall_s, usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1_024 / 1e6, sum(1 for _ in output))


def _longest_call_ms(client: stretto.Cluster, command: list[str]) -> float:
    """Write at a steady rate while the command runs."""
    longest_s, due_s = 0.0, time.perf_counter()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        while process.poll() is None:
            began_s = time.perf_counter()
            client.call(Ledger.pay, "payer 1", Decimal("0.10"))
            longest_s, due_s = max(longest_s, time.perf_counter() - began_s), due_s + 1 / WRITES_PER_S
            time.sleep(max(0.0, due_s - time.perf_counter()))
        assert process.returncode == 0, process.stderr.read()
    return 1e3 * longest_s


@click.group(help=__doc__)
def main() -> None: ...


payments_option = click.option("--payments", default=1_000_000, show_default=True)


@main.command()
@payments_option
@click.option("--old", type=click.Path(exists=True, resolve_path=True), help="The command `stretto` of release 0.9.")
def backup(payments: int, old: str | None) -> None:
    with _backups(payments, {9: "new"} | ({8: "old"} if old else {})):
        before = _cost_of(old, "backup", "dump", "old") if old else None
        if before:
            click.echo(f"backup dump of 0.9: {before}")
        for name, arguments in (("a sum by payer", [*SUM, "--from", "new"]), ("backup dump", ["backup", "dump", "new"])):
            cost = _cost_of(*STRETTO, *arguments)
            click.echo(f"{name}: {cost}" + (f"; {cost.cpu_s / before.cpu_s:.2f} of 0.9's dump" if before else ""))


@main.command()
@payments_option
@click.option("--rounds", default=3, show_default=True)
def live(payments: int, rounds: int) -> None:
    with _cluster(payments, replicas=3) as (_, client):
        _longest_call_ms(client, ["sleep", "3"])  # warms up
        for number in range(rounds):
            commands = {"alone": ["sleep", "3"], "backup make": [*STRETTO, "backup", "make", f"b{number}"], "data sql": [*STRETTO, *SUM]}
            longest = (f"{name} {_longest_call_ms(client, command):.0f} ms" for name, command in commands.items())
            click.echo(f"the longest call: {', '.join(longest)}")


@main.command()
@payments_option
@click.option("--calls", default=100_000, show_default=True)
@click.option("--together", default=CALLS_IN_PIPELINE, show_default=True, help="The calls that share an entry of the log.")
def story(payments: int, calls: int, together: int) -> None:
    with _cluster(payments, replicas=1) as (cluster, client):
        for first in range(0, calls, together):
            pipeline = client.pipeline()
            for number in range(first, min(first + together, calls)):
                pipeline.call(Ledger.pay, f"payer {number % PAYERS}", Decimal("0.10"))
            pipeline.run()
        cluster.stop()
        click.echo(f"a record's story: {_cost_of(*STRETTO, 'log', 'calls', cluster.data[0], 'balances', 'payer 7')}")


if __name__ == "__main__":
    main()
