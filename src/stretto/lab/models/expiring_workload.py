"""The workload of `stretto.lab.models.expiring`."""

from random import Random

from stretto.lab.models.expiring import ExpiringRecords
from stretto.services.codec import ServiceCodec

_encode = ServiceCodec(ExpiringRecords).encode
_MAX_KEYS = 20


def workload(random: Random, keys: int = 1_000) -> bytes:
    """One call for one of `keys` records: 22% write, 3% delete, 55% read, 15% list, and 5% a read that includes the time left.

    Most records expire, after 1 ms to 5 s. Values have up to 8 kB, so some fit no datagram, and lists often do not.
    """
    key, drawn = f"{random.randrange(min(keys, _MAX_KEYS)):02}", random.random()
    if drawn < 0.22:
        ttl_ms = round(5_000 ** random.random()) if random.random() < 0.9 else None
        return _encode("write_record", (key, random.randbytes(round(8_000 ** random.random())), None, ttl_ms))
    if drawn < 0.25:
        return _encode("delete_record", (key,))
    if drawn < 0.8:
        return _encode("read_record", (key,))
    return _encode("list_records", (key[0], random.randint(1, 10))) if drawn < 0.95 else _encode("present_record", (key,))
