"""The ready-made services with planted bugs, which torture has to find."""

from collections.abc import Callable
from typing import Any, TypeVar

import stretto
from stretto.batteries import Counters, Job, Locks, Queues, RateLimits, Records
from stretto.batteries.locks import MAX_PERMITS, Lease
from stretto.lab.torture.timers import Entry, Reminders

F = TypeVar("F", bound=Callable[..., Any])


def in_place_of(method: Callable[..., Any]) -> Callable[[F], F]:
    """An operation that clients take for another one."""

    def replaced(mistaken: F) -> F:
        mistaken.__qualname__ = method.__qualname__
        return stretto.operation(mistaken)

    return replaced


class HastyLocks(Locks):
    """A lock is given to the next one before the lease has ended."""

    @in_place_of(Locks.acquire_lock)
    def acquire_lock(self, name: str, ttl_ms: int, places: int = 1, value: str = "") -> tuple[int, int]:
        leases = self.lock_leases.range((name, 0), (name, 1 << 62))
        if all(lease.ends_ns <= self.now_ns + 100_000_000 for _, lease in leases):
            places = MAX_PERMITS
            for key, lease in leases:
                self.lock_leases[key] = Lease(lease.ends_ns, places, lease.value)
        return super().acquire_lock(name, ttl_ms, places, value)


class ForgetfulQueues(Queues):
    """A job whose worker has died is forgotten."""

    def _Queues__retry(self, job: Job, delay_ms: int) -> None:  # noqa: N802, the private name of what it replaces
        pass


class OverwrittenRecords(Records):
    """A record is written although somebody else has changed it."""

    @in_place_of(Records.write_record)
    def write_record(self, key: str, value: bytes, expected: int | None = None, ttl_ms: int | None = None) -> int:
        return super().write_record(key, value, None, ttl_ms)


class GenerousLimits(RateLimits):
    """A bucket is full at once."""

    @in_place_of(RateLimits.take_tokens)
    def take_tokens(self, bucket: str, size: int, refill_ms: int, count: int = 1) -> int:
        return super().take_tokens(bucket, size, 1, count)


class HastyReminders(Reminders):
    """A timer fires after half of its delay."""

    @in_place_of(Reminders.set_reminder)
    def set_reminder(self, key: int, delay_ns: int, every_ns: int) -> Entry:
        entry = super().set_reminder(key, delay_ns, every_ns)
        self.reminders[key] = stretto.Timer(at_ns=self.now_ns + delay_ns // 2)
        return entry


Mistaken = stretto.combine(HastyLocks, ForgetfulQueues, Counters, OverwrittenRecords, GenerousLimits, HastyReminders)
