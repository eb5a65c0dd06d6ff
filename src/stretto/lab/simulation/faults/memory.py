"""The fault of a replica that nears its memory limit."""

from __future__ import annotations

from typing import Any

from stretto.core.node import MEMORY_LOW, TRIM_LOG
from stretto.lab.simulation.faults.base import MachineFault
from stretto.lab.simulation.world import Machine

_TICKS = 5
"""More ticks than the alarm lasts without a report."""


class LowMemory(MachineFault):
    """A host reports low memory, so its replica trims the log and asks for the memory alarm."""

    def begin(self) -> dict[str, Any] | None:
        """Report it to a replica that runs."""
        running = self.lifecycle.running()
        if not running:
            return None
        self.choose(running).set_timer(TRIM_LOG, 1)
        self.machine.set_timer(MEMORY_LOW, 1)
        return {}

    def end(self) -> None:
        """Fire the alarm's timer early, since most runs are over before it would clear the alarm."""
        for machine in self.lifecycle.running():
            machine.submit(_tick, machine, _TICKS)


def _tick(machine: Machine, count: int) -> None:
    for _ in range(count):
        machine.node.on_timer("memory")
