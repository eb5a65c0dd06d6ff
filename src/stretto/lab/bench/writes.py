"""Writes of ordinary worker processes, on several systems in alternating windows.

All systems run throughout. In each round, every system has one window: first the peers, then Stretto's clusters, each in a shuffled order.
Ratios are taken within the rounds, so a machine whose speed drifts affects both sides alike. All processes have normal priority, since
scheduling is part of what is measured.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from importlib.util import find_spec
from random import Random
from statistics import median
from typing import Any, NamedTuple

import msgspec
import numpy as np

from stretto.core.errors import StrettoError
from stretto.lab.bench import peers, writer
from stretto.lab.bench.against import Side, median_ratio, own_side
from stretto.lab.bench.histogram import Histogram
from stretto.lab.bench.machine import measured_on
from stretto.lab.bench.measure import Progress
from stretto.lab.bench.peers import Servers
from stretto.lab.bench.windows import Variant, cluster_of, spent_ns, wait_until_ready
from stretto.lab.support.children import child

CLUSTERS = {"stretto": (), "unicast": ("--no-multicast",), "keys": ("--keys",), "multipaxos": ("--protocol", "multipaxos-batched")}
"""The systems that are Stretto, with their options of `stretto cluster init`."""
PEERS = {"redis": "redis", "redis-wait": "redis", "etcd": "etcd", "etcd-http": "etcd-http"}
"""The other systems, with the peer that each needs."""

_BLOCKING = ("processes", "threads")
_OTHER = " (other)"
_QUIESCENCE_S = 1.5
"""The time after its last request until a cluster has stopped its frequent heartbeats."""


class Load(NamedTuple):
    """A number of concurrent writers of one kind: "processes", or "threads", "tasks" or "futures" of a single process."""

    writers: int
    kind: str

    def __str__(self) -> str:
        singular = "process" if self.kind == "processes" else self.kind.removesuffix("s")
        return f"{self.writers} {singular if self.writers == 1 else self.kind}"


@dataclass(frozen=True, kw_only=True)
class Schedule:
    """Each of the `rounds` has one window for each system: `warm_up_s` of writes that do not count, then `seconds` of writes that do."""

    rounds: int
    warm_up_s: float
    seconds: float


class _Series:
    """The windows of one system under one load."""

    def __init__(self) -> None:
        self.rates: list[float] = []
        self._latencies = Histogram()
        self._calls = 0
        self._caller_cpu_us = 0.0
        self._server_cpu_us = 0.0

    def measure(self, variant: Variant, schedule: Schedule) -> None:
        """Add a window. Raises StrettoError if a write fails or a server has exited."""
        before_ns = _server_cpu_ns(variant)
        window = msgspec.json.decode(variant.ask(f"{schedule.warm_up_s} {schedule.seconds}\n"))
        if "error" in window:
            raise StrettoError(f"{variant.name}: a write failed: {window['error']}")
        self._server_cpu_us += (_server_cpu_ns(variant) - before_ns) / 1e3
        self._caller_cpu_us += window["cpu_s"] * 1e6
        self._calls += window["calls"]
        self._latencies.record(np.array(window["latencies_ns"], np.int64))
        self.rates.append(len(window["latencies_ns"]) / schedule.seconds)

    def ratio_to(self, other: _Series) -> dict[str, float | None] | None:
        """This throughput over that of `other`, in the rounds in which `other` completed a write; None if there is no such round."""
        pairs = [(ours, theirs) for ours, theirs in zip(self.rates, other.rates, strict=True) if theirs]
        return median_ratio(pairs) if pairs else None

    def figures(self) -> dict[str, Any]:
        """The median throughput, and latencies and CPU time per write over all windows."""
        return {
            "writes_s": median(self.rates),
            "windows_writes_s": self.rates,
            "latency_us": self._latencies.summary_us(),
            "caller_cpu_us": self._caller_cpu_us / max(self._calls, 1),
            "server_cpu_us": self._server_cpu_us / max(self._calls, 1),
        }


def _server_cpu_ns(variant: Variant) -> float:
    """The mean CPU time of a system's servers so far."""
    try:
        return sum(map(spent_ns, variant.servers)) / len(variant.servers)
    except OSError:
        raise StrettoError(f"{variant.name}: a server has exited") from None


def compare(
    names: Sequence[str], loads: Sequence[Load], durability: str, other: Side | None, schedule: Schedule, progress: Progress
) -> dict[str, Any]:
    """Measure the named systems under each load. With `other`, each of CLUSTERS also runs on that code, clients and replicas alike.

    The `ratio` of a system is the throughput of the system named in its `of`, divided by its own.
    """
    skipped = {name: reason for name in names if (reason := _why_skipped(name, loads, durability))}
    if len(skipped) == len(names):
        raise StrettoError("nothing to measure: " + "; ".join(f"{name}: {reason}" for name, reason in skipped.items()))
    with ExitStack() as stack:
        systems: dict[str, tuple[Servers, Side]] = {}
        for name in names:
            if name in skipped:
                continue
            progress(f"starting {name}", None)
            systems[name] = _start(stack, name, durability, own_side()), own_side()
            if other is not None and name in CLUSTERS:
                systems[name + _OTHER] = _start(stack, name, durability, other), other
        results = {}
        for index, load in enumerate(loads):

            def of_load(what: str, done: float | None, index: int = index) -> None:
                progress(f"{loads[index]}: {what}", (index + (done or 0)) / len(loads))

            results[str(load)] = _figures(_measure(systems, load, schedule, of_load))
    return {
        **vars(schedule),
        "durability": durability,
        "systems": {name: servers.description for name, (servers, _) in systems.items()},
        "skipped": skipped,
        "loads": results,
        "measured_on": measured_on(),
    }


def _why_skipped(name: str, loads: Sequence[Load], durability: str) -> str | None:
    if name == "keys" and find_spec("cryptography") is None:
        return "the ciphers are not installed: pip install 'stretto[security]'"
    if name in CLUSTERS:
        return None
    if not any(load.kind in _BLOCKING for load in loads):
        return "it is measured with processes and threads only"
    if name == "http":
        return None if find_spec("aiohttp") else "aiohttp is not installed: pip install 'stretto[gateway]'"
    if name.startswith("etcd") and durability != "disk":
        return "it always writes to disk; compare it with --durability disk"
    return peers.missing(PEERS[name])


def _start(stack: ExitStack, name: str, durability: str, side: Side) -> Servers:
    if name in CLUSTERS:
        file, replicas = cluster_of(stack, name, side, "--durability", durability, *CLUSTERS[name])
        return Servers("stretto", file, replicas, " ".join([f"{len(replicas)} replicas of {side.source}", *CLUSTERS[name]]))
    if name == "http":
        return peers.start_gateway(stack, _start(stack, "stretto", durability, side))
    if name.startswith("etcd"):
        return peers.start_etcd(stack, name)
    return peers.start_redis(stack, replicas=2 if name == "redis-wait" else 0, on_disk=durability == "disk")


def _measure(systems: Mapping[str, tuple[Servers, Side]], load: Load, schedule: Schedule, progress: Progress) -> dict[str, _Series]:
    with ExitStack() as stack:
        variants = []
        for name, (servers, side) in systems.items():
            if name.removesuffix(_OTHER) not in CLUSTERS and load.kind not in _BLOCKING:
                continue
            progress(f"starting the workers of {name}", None)
            command = [sys.executable, "-P", writer.__file__, servers.client, servers.address, load.kind, str(load.writers)]
            process = stack.enter_context(child(command, side.environment()))
            wait_until_ready(name, process)
            variants.append(Variant(name, process, servers.processes))
            _Series().measure(variants[-1], schedule)  # the workers connect in this window, so it does not count
        series = {variant.name: _Series() for variant in variants}
        random = Random(0)
        for number in range(schedule.rounds):
            progress(f"round {number + 1} of {schedule.rounds}", number / schedule.rounds)
            random.shuffle(variants)
            clusters = [variant for variant in variants if variant.name not in PEERS]
            others = [variant for variant in variants if variant.name in PEERS]
            if clusters and others:
                time.sleep(_QUIESCENCE_S)  # or Stretto's heartbeats would take CPU time from the peers
            for variant in others + clusters:
                series[variant.name].measure(variant, schedule)
        return series


def _figures(series: Mapping[str, _Series]) -> dict[str, dict[str, Any]]:
    """A system of the other checkout is compared with its counterpart here, and every other system with the first."""
    figures = {}
    for name, own in series.items():
        subject = name.removesuffix(_OTHER) if name.endswith(_OTHER) else next(iter(series))
        ratio = None if subject == name else series[subject].ratio_to(own)
        figures[name] = own.figures() | {"ratio": None if ratio is None else {"of": subject, **ratio}}
    return figures
