"""Faults of disks."""

from __future__ import annotations

from typing import Any

from stretto.core.node import COMPACT_NOW
from stretto.lab.simulation.durable import DurableMachine
from stretto.lab.simulation.faults.base import Fault, MachineFault
from stretto.lab.simulation.faults.crashes import MAX_INTERVAL_NS


class DiskFault(MachineFault):
    """A fault of the disk of one replica at a time."""

    needs_disk = True
    max_interval_ns = MAX_INTERVAL_NS

    machine: DurableMachine


class SlowDisk(DiskFault):
    """Syncs take longer."""

    def begin(self) -> dict[str, Any]:
        """Draw a factor of up to a thousand."""
        self._factor = self.draw_strength(1, 1_000)
        self.choose(self.targets.replicas)
        self.machine.disk.slowdown *= self._factor
        return {"factor": self._factor}

    def end(self) -> None:
        """Let syncs take as long as before."""
        self.machine.disk.slowdown /= self._factor


class DiskFull(DiskFault):
    """The disk is full. The replica stops when it tries to write, and restarts when there is free space."""

    def begin(self) -> dict[str, Any] | None:
        """Fill the disk of a replica that keeps its state."""
        candidates = self.lifecycle.may_crash_later()
        if not candidates:
            return None
        self.choose(candidates)
        self.machine.disk.full = True
        return {}

    def end(self) -> None:
        """Free the space, and restart the replica."""
        self.machine.disk.full = False
        self.lifecycle.restart(self.machine)


class ScarceRoom(Fault):
    """All disks are nearly full, so the hosts ask for a compaction, whatever their replicas are doing."""

    needs_disk = for_good = True
    max_interval_ns = MAX_INTERVAL_NS

    def begin(self) -> dict[str, Any]:
        """Ask each replica that runs."""
        for machine in self.lifecycle.replicas:
            if not machine.crashed:
                machine.set_timer(COMPACT_NOW, 1)
        return {"compacts": True}

    def end(self) -> None:
        """Do nothing: the fault is a single event."""


class FailingSync(DiskFault):
    """The disk's syncs fail, so that its content is unknown. The replica stops at the first failure, and restarts when syncs work again."""

    def begin(self) -> dict[str, Any] | None:
        """Let the syncs of a replica fail that keeps its state."""
        candidates = self.lifecycle.may_crash_later()
        if not candidates:
            return None
        self.choose(candidates)
        self.machine.disk.failing = True
        return {}

    def end(self) -> None:
        """Let syncs work, and restart the replica."""
        self.machine.disk.failing = False
        self.lifecycle.restart(self.machine)


class OldCopy(DiskFault):
    """A replica crashes, and restarts with a stale data directory. It must detect that and stop.

    Detection needs peers that know of its later writes. It reports them once a second and when it enters a view, so it is restarted until
    the peers know.
    """

    for_good = True

    _copy: tuple[tuple[int, int], dict[str, bytes]] | None = None
    """The replica's incarnation and how much it had written, according to the copy of its disk; and the copy."""

    def begin(self) -> dict[str, Any] | None:
        """Restore the copy if that is allowed and all peers know of later writes. Otherwise, copy the disk and restart the replica."""
        lifecycle = self.lifecycle
        if self._copy is None:
            candidates = [machine for machine in lifecycle.may_crash() if machine.served]
            if not candidates:
                return None
            self.choose(candidates)
        elif self.machine in lifecycle.may_lose_state() and self._can_start() and self._is_known_to_be_old(self._copy[0]):
            written, copy = self._copy
            self._copy = None
            lifecycle.crash(self.machine)
            self.machine.disk.restore(copy)
            lifecycle.restart_from_copy(self.machine)
            return {"written": written[1]}
        if self.machine in lifecycle.may_crash() and self.machine.served:
            lifecycle.crash(self.machine)
            copy = self.machine.disk.copy()
            lifecycle.restart(self.machine)
            if self._copy is None and self.machine.served and not self.machine.crashed:
                self._copy = (self.machine.node.group.incarnation, self.machine.found), copy
        return None

    def on_restore(self) -> None:
        """Discard the copy: the manual has operators move the previous cluster's directories away."""
        self._copy = None

    def _can_start(self) -> bool:
        """Whether the replica can start from its disk. If it could not, nobody would expect it to stop later."""
        return not (self.machine.disk.full or self.machine.disk.failing)

    def _is_known_to_be_old(self, written: tuple[int, int]) -> bool:
        others = [machine for machine in self.targets.replicas if machine is not self.machine]
        return all(not machine.crashed and machine.node.resumption.told.get(self.target, (0, 0)) > written for machine in others)

    def end(self) -> None:
        """Do nothing: the replica stops."""


class BitFlip(DiskFault):
    """A replica crashes, and one bit on its disk changes. That counts as lost state."""

    def begin(self) -> dict[str, Any] | None:
        """Crash one, if that is allowed, and flip one bit."""
        candidates = self.lifecycle.may_lose_state()
        if not candidates:
            return None
        self.choose(candidates)
        # Everything written is kept, so the replica must not take the flipped bit for a torn write.
        self.machine.disk.keep_all()
        self.lifecycle.crash(self.machine)
        self.lifecycle.lose_state(self.machine)
        return self.machine.disk.flip_bit()

    def end(self) -> None:
        """Restart it: it refuses the damaged data, and recovers."""
        self.lifecycle.restart(self.machine)
