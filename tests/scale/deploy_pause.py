"""Measures the longest call while edits go out to three replicas, with the default timeouts.

    python tests/scale/deploy_pause.py EDIT RECORDS ROLLOUTS [--plain]

EDIT is `method`, `field`, `both` for those two in turn, or `upgrade` for one that takes 3 s. Only then do the callers wait longer than by
default. The edits go out by `stretto deploy`, or with --plain by ordinary restarts. The exit status is 1 if a call has failed, or if the
data differs from the results.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from itertools import count
from pathlib import Path
from runpy import run_path
from threading import Event

import stretto
from stretto.runtime.admin.metrics import status_or_silent
from stretto.runtime.local.cluster import LocalCluster

SOURCE = """
import dataclasses, stretto
import slow

@dataclasses.dataclass
class Order:
    item: str
    fee: int{fields}

class Shop(stretto.Service):
    version = {version}

    def __init__(self) -> None:
        self.orders = stretto.Map[int, Order]()
        self.fees = stretto.Map[int, tuple[int, ...]]()

    @stretto.operation
    def fill(self, first: int, end: int) -> None:
        self.orders.update((key, Order("tea", 0)) for key in range(first, end))

    @stretto.operation
    def place(self, call: int) -> int:
        self.fees[call] = (*self.fees.get(call, ()), {fee})
        return {fee}

    @stretto.query
    def fees_of(self, first: int, end: int) -> list[tuple[int, ...]]:
        return [self.fees.get(call, ()) for call in range(first, end)]
"""
UPGRADE = """
    def upgrade(self, old: int) -> None:
        if old < {version}:
            slow.compute({version})
"""
SLOW = """
import time

def compute(version):
    end = time.monotonic() + 3
    while time.monotonic() < end:
        pass
"""
"""A library. It goes by the clock, so that it takes as long when the replicas share cores. `version` makes each statement a new one."""
EDITS = {"method": ["method"], "field": ["field"], "both": ["method", "field"], "upgrade": ["upgrade"]}
NAMES = {"method": "an edited method", "field": "a new field", "upgrade": "an upgrade of 3 s"}
BATCH, CALLERS, THINK_S, PATIENT_MS = 2_000, 4, 0.01, 60_000


def run(words):
    done = subprocess.run([sys.executable, "-m", "stretto", *words.split()], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def install(edits):
    """Write the service after this many edits of each kind. Every edit changes the fee, which so tells the code of a call."""
    fields = "".join(f"\n    note_{number}: str = ''" for number in range(edits["field"]))
    source = SOURCE + UPGRADE * bool(edits["upgrade"])
    Path("shop.py").write_text(source.format(fields=fields, fee=edits.total(), version=1 + edits["upgrade"]), "utf-8")


def wait_until(cluster, index, condition):
    while not condition(status_or_silent(cluster.config, index)):
        assert cluster.state(index) == "running", cluster.last_line(index)
        time.sleep(0.1)


def restart_in_turn():
    cluster = LocalCluster(Path.cwd())
    for index in (2, 1, 0):
        cluster.end(index)
        cluster.restart(index)
        wait_until(cluster, index, lambda status: not status.why_not_ready)
    for index in range(3):
        wait_until(cluster, index, lambda status: not status.why_not_ready and not status.is_applier)


class Callers:
    """`results`: by call, its fee or None, the least fee that it may have, and its start and end."""

    def __init__(self, shop):
        self.results, self.active_fee, self.stop = {}, 0, Event()
        self._shop, self._numbers = shop, count()

    def call(self):
        while not self.stop.wait(THINK_S):
            number, least, began = next(self._numbers), self.active_fee, time.monotonic()
            try:
                fee = self._shop.place(number)
            except stretto.StrettoError:
                fee = None
            self.results[number] = fee, least, began, time.monotonic()

    def longest_s(self, begin, end):
        return max(ended - began for _, _, began, ended in self.results.values() if ended > begin and began < end)

    def faults(self):
        stored = [fees for first in range(0, len(self.results), BATCH) for fees in self._shop.fees_of(first, first + BATCH)]
        faults = Counter(failed=0, repeated=0, changed=0)
        for number, (fee, least, _, _) in self.results.items():
            faults["failed"] += fee is None
            faults["repeated"] += len(stored[number]) > 1
            faults["changed"] += fee is not None and (fee not in stored[number] or fee < least)
        return faults


def roll_out_under_load(callers, kinds, is_plain):
    """Returns when each rollout began and ended."""
    edits, spans = Counter(), []
    with ThreadPoolExecutor(CALLERS) as pool:
        threads = [pool.submit(callers.call) for _ in range(CALLERS)]
        try:
            for kind in kinds:
                edits[kind] += 1
                install(edits)
                began = time.monotonic()
                said = restart_in_turn() if is_plain else run("deploy").splitlines()[-2].partition("; ")[2]
                callers.active_fee = edits.total()
                time.sleep(0.5)
                spans.append((began, time.monotonic()))
                print(f"rollout {len(spans)} took {spans[-1][1] - began:.0f} s{f'; announced: {said}' if said else ''}", file=sys.stderr)
        finally:
            callers.stop.set()
    for thread in threads:
        thread.result()
    return spans


def main(edit, records, rollouts, is_plain):
    kinds = (EDITS[edit] * rollouts)[:rollouts]
    with tempfile.TemporaryDirectory() as folder, chdir(folder):
        (library := Path(folder, "site-packages")).mkdir()
        (library / "slow.py").write_text(SLOW, "utf-8")
        sys.path.append(str(library))
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), str(library))))
        install(Counter())
        service = run_path("shop.py")["Shop"]
        run("cluster init --no-multicast --service shop:Shop")
        run("cluster up")
        try:
            with stretto.connect("cluster.toml", request_timeout_ms=PATIENT_MS) as cluster:
                for first in range(0, records, BATCH):
                    cluster.call(service.fill, first, min(first + BATCH, records))
            with stretto.connect("cluster.toml", **({"request_timeout_ms": PATIENT_MS} if edit == "upgrade" else {})) as cluster:
                callers = Callers(cluster.service(service))
                spans = roll_out_under_load(callers, kinds, is_plain)
                faults = callers.faults()
        finally:
            run("cluster down")
    for kind in dict.fromkeys(kinds):
        times = [callers.longest_s(*span) for each, span in zip(kinds, spans, strict=True) if each == kind]
        print(f"{NAMES[kind]}: {statistics.median(times):.2f} s ({min(times):.2f} to {max(times):.2f})")
    print(f"{len(callers.results)} calls in {rollouts} rollouts:", ", ".join(f"{number} {name}" for name, number in faults.items()))
    return int(faults.total() > 0)


if __name__ == "__main__":
    match sys.argv[1:]:
        case [edit, records, rollouts, *rest] if edit in EDITS and (records + rollouts).isdecimal() and rest in ([], ["--plain"]):
            sys.exit(main(edit, int(records), int(rollouts), bool(rest)))
    sys.exit(__doc__)
