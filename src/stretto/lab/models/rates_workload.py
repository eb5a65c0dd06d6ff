"""Operations for the rate limits in simulation: a pure function of a random source."""

from __future__ import annotations

from random import Random

from stretto.batteries.rates import RateLimits
from stretto.lab.models.common import HOUR_MS
from stretto.services.service import ServiceCodec

_encode = ServiceCodec(RateLimits).encode

KEYS = 1_000


def workload(random: Random, keys: int = KEYS) -> bytes:
    """Take one to four tokens of one of `keys` buckets, each of which holds 6 or 12 and is refilled within a day."""
    size = random.choice((6, 12))
    return _encode("take_tokens", (f"bucket {random.randrange(keys)}", size, 24 * HOUR_MS, random.randint(1, 4)))
