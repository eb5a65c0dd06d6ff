"""Operations for the locks in simulation: a pure function of a random source."""

from __future__ import annotations

from random import Random

from stretto.batteries.locks import LONGEST_TTL_MS, Locks
from stretto.services.service import ServiceCodec

_encode = ServiceCodec(Locks).encode

FEW = 5
_TOKENS = 100


def workload(random: Random, keys: int = FEW) -> bytes:
    """One operation of a mix on one of `keys` locks, but of no more than `FEW`, since tokens are guessed: 40% acquire_lock, 35%
    release_lock, 10% renew_lock, 10% lock_holders, 5% lock_holder.
    """
    name, token, draw = f"lock {random.randrange(min(keys, FEW))}", random.randrange(1, _TOKENS), random.random()
    if draw < 0.40:
        return _encode("acquire_lock", (name, LONGEST_TTL_MS, random.choice((1, 2, 40)), random.choice(("", "host"))))
    if draw < 0.75:
        return _encode("release_lock", (name, token))
    if draw < 0.85:
        return _encode("renew_lock", (name, token, LONGEST_TTL_MS))
    return _encode("lock_holders" if draw < 0.95 else "lock_holder", (name,))
