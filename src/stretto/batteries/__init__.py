"""Services that many programs need, ready to use: locks with leases, queues, counters, rate limits, and records.

One cluster replicates one service. `stretto.combine` makes one of several, so that they share a cluster:

    # services.py
    import stretto
    from stretto.apps.kv import KeyValueStore
    from stretto.batteries import Locks, Queues

    Everything = stretto.combine(KeyValueStore, Locks, Queues)
"""

from stretto.batteries.counters import AsyncIds, Counters, Ids
from stretto.batteries.locks import HeldLock, Holder, LockLost, Locks, NotLocked, hold, hold_async
from stretto.batteries.queues import Job, JobLost, NoJob, Queues, take, take_async
from stretto.batteries.rates import RateLimits
from stretto.batteries.records import Record, Records, WrongVersion
from stretto.batteries.watches import changes_of, watch, watch_async
from stretto.batteries.workers import work, work_async

__all__ = [
    "AsyncIds",
    "Counters",
    "HeldLock",
    "Holder",
    "Ids",
    "Job",
    "JobLost",
    "LockLost",
    "Locks",
    "NoJob",
    "NotLocked",
    "Queues",
    "RateLimits",
    "Record",
    "Records",
    "WrongVersion",
    "changes_of",
    "hold",
    "hold_async",
    "take",
    "take_async",
    "watch",
    "watch_async",
    "work",
    "work_async",
]
