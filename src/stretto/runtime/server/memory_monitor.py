"""The memory monitor: it measures a replica's free memory, and notifies the replica when that is low.

The thresholds are multiples of a reserve: a tenth of the memory that the replica can have, and at least `MIN_RESERVE_BYTES`.

    free memory < 2 reserves      the replica trims its log, which may be enough
    free memory < 1 reserve       it asks for the alarm (`stretto.replication.reconfig.memory_alarm`), until 1.5 reserves are free

The large results of reads count as free. Clients may still need them, so they are evicted only to keep most of the reserve unused.
"""

from __future__ import annotations

from time import monotonic, thread_time
from typing import TYPE_CHECKING, Any, NamedTuple

from stretto.core.node import MEMORY_LOW, TRIM_LOG
from stretto.runtime.server.lifecycle import logger
from stretto.runtime.system.heap import Heap, measure_heap
from stretto.runtime.system.memory_limits import Cgroups, Limit, process_size, resource_limits

if TYPE_CHECKING:
    from stretto.runtime.host.node_host import NodeHost

MIN_RESERVE_BYTES = 20 << 20

_MEASURE_HEAP, _TRIM, _CLEAR, _RAISE = 3.0, 2.0, 1.5, 1.0
"""The thresholds of free memory, in reserves."""

_EVICT, _MIN_UNUSED_BYTES = 0.5, 15 << 20
"""The memory that the results of reads must leave unused: in reserves, and its minimum."""

_INTERVAL_S, _INTERVAL_LOG_BYTES = 0.2, 1 << 20
"""An active replica is measured after this time or this growth of its log, whichever comes first. An idle one wakes once a second."""

_TRIM_INTERVAL_S = 0.025
"""The interval while memory is scarce. Reads take memory too, for their large results, and hardly grow the log."""

_HEAP_PAUSE = 30
"""The pause after a measurement of the heap, as a multiple of its CPU time."""

_UNMEASURED_BYTES = 32 << 20
"""By how much a small state may outgrow its last checkpoint. A large one may double."""


class Usage(NamedTuple):
    """The free memory under one limit, and the reserve that should stay free."""

    limit: Limit
    free_bytes: int
    reserve_bytes: int

    @property
    def free_reserves(self) -> float:
        """The free memory as a multiple of the reserve."""
        return self.free_bytes / self.reserve_bytes


def usage_of(limit: Limit, anonymous_bytes: int, heap: Heap, checkpoint_bytes: int) -> Usage:
    """The usage of a process with this resident memory and heap, whose next checkpoint will need `checkpoint_bytes`.

    Gaps between live objects may not fit the next values, so they count for at most two thirds of the free memory.
    """
    free = limit.limit_bytes - limit.used_bytes
    reserve = max(MIN_RESERVE_BYTES, (anonymous_bytes + free) // 10)  # unused address space and other processes do not count
    if limit.is_virtual:
        free, gaps = free + heap.malloc_free_bytes, heap.python_free_bytes
    else:
        gaps = _resident_gaps(anonymous_bytes, heap)
    free = max(0, free - checkpoint_bytes)
    return Usage(limit, free + min(gaps, 2 * free), reserve)


def _resident_gaps(anonymous_bytes: int, heap: Heap) -> int:
    """The free bytes of the heap whose pages have not been returned to the kernel."""
    return max(0, min(heap.malloc_free_bytes + heap.python_free_bytes, anonymous_bytes - heap.live_bytes))


class MemoryMonitor:
    """Watches the memory of a replica's process, across epochs. Create it before the state is loaded."""

    def __init__(self, cgroups: Cgroups) -> None:
        self._cgroups = cgroups
        self._usage: Usage | None = None  # of the tightest limit
        self._is_low = False
        self._heap = Heap()
        self._due_s = self._heap_due_s = 0.0
        self._due_log_bytes = 0
        try:
            self._initial_bytes = process_size().anonymous_bytes
        except OSError:
            self._initial_bytes = 0

    def poll(self, host: NodeHost, replica: Any) -> None:
        """Measure if that is due, and set the timers of `replica`, a `stretto.replication.replica.Replica`. Call this between bursts."""
        now_s, log_bytes = monotonic(), replica.state.log.size
        if now_s < self._due_s and log_bytes < self._due_log_bytes:
            return
        self._due_s, self._due_log_bytes = now_s + _INTERVAL_S, log_bytes + _INTERVAL_LOG_BYTES
        try:
            measured = self._measure(host, replica)
            if measured is not None and measured.free_reserves < _TRIM:
                self._due_s = now_s + _TRIM_INTERVAL_S
                host.set_timer(TRIM_LOG, 0)
            self._usage = None if measured is None else _evict_results(measured, replica.results)
        except (OSError, MemoryError) as error:  # the last measurement stays in effect
            host.failures.bear("measuring memory", error)
        usage = self._usage
        is_low = usage is not None and usage.free_reserves < (_CLEAR if self._is_low else _RAISE)
        if usage is not None and is_low and not self._is_low:
            logger.warning(f"memory is low: delete data, or raise the limit ({usage.limit.name})", extra={"details": self.metrics()})
        self._is_low = is_low
        if is_low:
            host.set_timer(MEMORY_LOW, 0)

    def _measure(self, host: NodeHost, replica: Any) -> Usage | None:
        usage = self._tightest(host, replica, Heap())
        if usage is None or usage.free_reserves >= _MEASURE_HEAP:
            return usage
        if monotonic() >= self._heap_due_s:
            began_s = thread_time()
            self._heap = measure_heap()
            self._heap_due_s = monotonic() + _HEAP_PAUSE * (thread_time() - began_s)
        return self._tightest(host, replica, self._heap)

    def _tightest(self, host: NodeHost, replica: Any, heap: Heap) -> Usage | None:
        limits = [*self._cgroups.limits(), *resource_limits()]
        if not limits:
            return None
        anonymous = process_size().anonymous_bytes
        checkpoint = _checkpoint_bytes(host, replica, anonymous - _resident_gaps(anonymous, heap) - self._initial_bytes)
        return min((usage_of(limit, anonymous, heap, checkpoint) for limit in limits), key=lambda usage: usage.free_bytes)

    def metrics(self) -> dict[str, int]:
        """The tightest limit, and how much of it is not free; both 0 without a limit."""
        usage = self._usage
        limit, free = (0, 0) if usage is None else (usage.limit.limit_bytes, usage.free_bytes)
        return {"memory_limit_bytes": limit, "memory_used_bytes": max(0, limit - free)}


def _evict_results(usage: Usage, results: Any) -> Usage:
    """Evict those of a replica's `LargeResults` that do not fit. Returns the usage with all evictable ones counted as free."""
    free = usage.free_bytes + results.evictable_bytes
    results.evict(max(_MIN_UNUSED_BYTES, int(_EVICT * usage.reserve_bytes)) - usage.free_bytes)
    return usage._replace(free_bytes=free)


def _checkpoint_bytes(host: NodeHost, replica: Any, allocated_bytes: int) -> int:
    """The further memory that a checkpoint on disk needs. That of a service is streamed; a plain state machine is copied whole.

    `allocated_bytes`: the memory of the state, the log and large results. The state is no larger when it is encoded.
    """
    if host.disk is None or replica.state.is_large:
        return 0
    log = replica.state.log
    allocated_bytes -= log.size - log.size_at(log.start) + replica.results.evictable_bytes
    last_size: int = replica.state.checkpoints.size
    return max(0, min(allocated_bytes, last_size + max(last_size, _UNMEASURED_BYTES)))
