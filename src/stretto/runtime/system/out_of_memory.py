"""What a MemoryError in an operation means for a replica.

Without a limit, Linux refuses only a request that is larger than the machine, so the operation fails each time that it is executed. With
one, the outcome depends on what else the process holds. A replica with a disk executes its log again after a restart: an answered
operation could then fail, and a failed one take effect. So it exits, as it would if the kernel killed it. A replica without a disk goes
on, since one call must not cost the state of all.
"""

from __future__ import annotations

import resource
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from stretto.core.state_machine import ForgivingMachine, StateMachine

_OVERCOMMIT = Path("/proc/sys/vm/overcommit_memory")
_STRICT = "2"


def is_memory_limited() -> bool:
    """Whether the system may refuse this process an amount of memory that it would grant at another time."""
    with suppress(OSError):
        if _OVERCOMMIT.read_text().strip() == _STRICT:
            return True
    return any(resource.getrlimit(kind)[0] != resource.RLIM_INFINITY for kind in (resource.RLIMIT_AS, resource.RLIMIT_DATA))


def machine_for_disk(machine_factory: Callable[[], StateMachine]) -> StateMachine:
    """A new state machine whose operations raise MemoryError, instead of failing, while memory is limited."""
    machine = machine_factory()
    if isinstance(machine, ForgivingMachine):
        machine.raise_shortages(is_memory_limited)
    return machine
