"""Stretto and Paxos on the paper's topology, under each design of multicast: measured where this machine allows it, or else simulated."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from stretto.lab.bench.sites.networks import CLIENTS, Network
from stretto.lab.demo.simulated import PAXOS, STRETTO, simulate
from stretto.lab.support.netns import NoNetwork

DESIGNS = ("plain", "topology_aware", "serialised")
DELAY_MS, RATE = 1.0, 400


@dataclass(frozen=True)
class Comparison:
    """The figures of both systems under each design."""

    rows: list[dict[str, Any]]
    """As those of `stretto bench --workers --json`. Simulated rows have fewer keys."""
    why_simulated: str | None = None

    def row(self, system: str, design: str) -> dict[str, Any]:
        """The figures of one system under one design."""
        return next(row for row in self.rows if (row["system"], row["network"]) == (system, design))


def run(progress: Callable[[str, float | None], None], why_simulated: str | None = None) -> Comparison:
    """Compare the systems, with real processes unless there is a reason to simulate. Raises StrettoError if a process or a call fails."""
    networks = [Network(design, DELAY_MS) for design in DESIGNS]
    if why_simulated is None:
        from stretto.lab.bench.writes import Load, Schedule, compare  # needs Linux

        schedule = Schedule(rounds=2, warm_up_s=0.1, seconds=0.6, rate=RATE)
        try:
            return Comparison(compare([STRETTO, PAXOS], [Load(CLIENTS, "processes")], "memory", None, schedule, progress, networks)["rows"])
        except NoNetwork as error:
            why_simulated = str(error)
    progress("simulating", None)
    return Comparison([simulate(system, network, RATE) for network in networks for system in (STRETTO, PAXOS)], why_simulated)
