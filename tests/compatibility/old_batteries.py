"""A service with all batteries, and calls that leave state in each."""

from stretto import combine
from stretto.batteries import Counters, Locks, Queues, RateLimits, Records

Batteries = combine(Counters, Locks, Queues, RateLimits, Records)
DAY_MS = 86_400_000
ROUNDS = 20


def write(service):
    for number in range(ROUNDS):
        service.add_to_counter("visits", number)
        service.take_ids("orders", 10)
        service.write_record(f"record {number}", b"value")
        service.write_record(f"expiring {number}", b"value", ttl_ms=DAY_MS)
        service.acquire_lock(f"lock {number // 2}", DAY_MS, places=3, value=f"holder {number}")
        service.put_job("mail", b"job %d" % number, priority=number % 3, delay_ms=DAY_MS if number % 4 == 3 else 0)
    job = service.take_job("mail", DAY_MS)
    service.finish_job(job.number, job.attempt)
    service.take_job("mail", DAY_MS)
    service.take_tokens("logins", 1, DAY_MS)


def read(service):
    """The results of queries that do not depend on the time."""
    return service.read_counter("visits"), service.list_records("record"), service.count_jobs("mail")
