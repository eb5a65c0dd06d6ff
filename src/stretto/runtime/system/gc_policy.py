"""The garbage collection policy of a replica's process.

A replica has many long-lived objects: its state and its undo data. By default, Python scans all of them now and then, which stops
everything for 20 ms per 100,000 objects. Here, each object is scanned once, between two iterations of the node. At that point no operation
is running, so all cycles that operations have made are found, and the replies have been sent.

Older objects are not scanned again. Values of a state do not change, so they cannot form cycles (`stretto.services.values`).
"""

from __future__ import annotations

import ctypes
import gc
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from stretto.runtime.system.loop import DatagramLoop

_WORK = 500
"""The number of messages and operations after which new objects are scanned, which takes a few tenths of a millisecond."""

_YOUNG = 5_000
"""The number of new objects that also triggers a scan, since one operation may make many. This alone would not do: Python counts
allocations minus deallocations, which stays low while each operation replaces an earlier one's objects.
"""

_MANY = 50_000
"""The number of new objects that triggers a scan even during an operation; they are scanned once more after it."""

_NEVER = 1 << 30


def trim_heap() -> None:
    """Return free pages to the operating system. By itself, glibc returns only those at the top of the heap; musl needs no such call."""
    malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if malloc_trim is not None:
        malloc_trim(ctypes.c_size_t(0))


@contextmanager
def collected_between_iterations(
    loop: DatagramLoop, handled: Callable[[], int] = lambda: 0, then: Callable[[], None] = lambda: None
) -> Iterator[None]:
    """Collect cycles between iterations while the context lasts. `handled`: how many messages and operations the node has handled so far.

    `then` is called between iterations too.
    """
    previous, last = gc.get_threshold(), handled()

    def collect() -> None:
        nonlocal last
        if abs(handled() - last) >= _WORK or gc.get_count()[0] > _YOUNG:
            last = handled()
            gc.collect(1)
        then()

    if not gc.get_freeze_count():  # else the replica of an earlier epoch ran in this process, and its state is still here
        gc.collect()
        gc.freeze()
    gc.set_threshold(_MANY, _NEVER, _NEVER)
    loop.between_iterations(collect)
    try:
        yield
    finally:
        loop.between_iterations(None)
        gc.set_threshold(*previous)
