"""Stretto and Paxos on the paper's topology, under each design of multicast: measured where this machine allows it, or else simulated."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from stretto.lab.bench.sites.networks import CLIENTS, Network
from stretto.lab.bench.writes import Load, Schedule, compare
from stretto.lab.demo.simulated import simulate
from stretto.lab.support.netns import NoNetwork

DESIGNS = ("plain", "topology_aware", "serialised")
STRETTO, PAXOS = "stretto", "multipaxos-unbatched"
DELAY_MS, RATE = 1.0, 400
_SCHEDULE = Schedule(rounds=2, warm_up_s=0.1, seconds=0.6, rate=RATE)


@dataclass(frozen=True)
class Comparison:
    """The figures of both systems under each design."""

    rows: list[dict[str, Any]]
    """As those of `stretto bench --workers --json`. Simulated rows have fewer keys."""
    why_simulated: str | None = None

    def row(self, system: str, design: str) -> dict[str, Any]:
        """The figures of one system under one design."""
        return next(row for row in self.rows if (row["system"], row["network"]) == (system, design))


def run(progress: Callable[[str, float | None], None]) -> Comparison:
    """Compare the systems. Raises StrettoError if a process or a call fails."""
    networks = [Network(design, DELAY_MS) for design in DESIGNS]
    try:
        return Comparison(compare([STRETTO, PAXOS], [Load(CLIENTS, "processes")], "memory", None, _SCHEDULE, progress, networks)["rows"])
    except NoNetwork as error:
        progress("simulating", None)
        return Comparison([simulate(system, network, RATE) for network in networks for system in (STRETTO, PAXOS)], str(error))
