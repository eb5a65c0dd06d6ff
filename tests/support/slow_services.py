"""A service whose operations take as long as they are told to."""

import os
import sys
from time import monotonic, sleep

from stretto import Cell, Service, operation
from stretto.core.state_machine import NullMachine


class Slow(Service):
    def __init__(self) -> None:
        self.total = Cell[int](0)

    @operation
    def add(self, amount: int) -> int:
        self.total.value += amount
        return self.total.value

    @operation
    def compute(self, milliseconds: int) -> int:
        """Keep the processor for so long."""
        until = monotonic() + milliseconds / 1_000  # not stored
        while monotonic() < until:  # not stored
            sum(range(1_000))
        return self.total.value

    @operation
    def wait(self, milliseconds: int) -> int:
        """Do nothing for so long."""
        sleep(milliseconds / 1_000)
        return self.total.value

    @operation
    def wait_at(self, replica: int, milliseconds: int) -> int:
        """Do nothing for so long, at the replica whose environment has this NUMBER; at the others nothing at all."""
        if os.environ.get("NUMBER") == str(replica):
            sleep(milliseconds / 1_000)
        return self.total.value


class SlowToReplay(NullMachine):
    """Each operation takes as many seconds as it says. A plain state machine has no effects, so a start executes its log."""

    def execute(self, operation, time_ns, entropy):
        sleep(float(operation))
        return b"", None


class SlowToLoad(Service):
    """In the process of a replica, it takes as many seconds to begin as the environment's LOADING says."""

    def __init__(self) -> None:
        if "replica" in sys.argv:
            sleep(float(os.environ.get("LOADING", "0")))

    @operation
    def nothing(self) -> None:
        pass
