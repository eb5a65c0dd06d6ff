"""Operations for the counters in simulation: a pure function of a random source."""

from __future__ import annotations

from random import Random

from stretto.batteries.counters import Counters
from stretto.services.service import ServiceCodec

_encode = ServiceCodec(Counters).encode

KEYS = 1_000


def workload(random: Random, keys: int = KEYS) -> bytes:
    """One operation of a mix on one of `keys` names: 40% add_to_counter, 25% read_counter, 15% change_counter, 20% take_ids."""
    name, draw = f"name {random.randrange(keys)}", random.random()
    if draw < 0.40:
        return _encode("add_to_counter", (name, random.randint(-3, 9)))
    if draw < 0.65:
        return _encode("read_counter", (name,))
    if draw < 0.80:
        return _encode("change_counter", (name, random.randrange(10), random.randrange(10)))
    return _encode("take_ids", (name, random.randrange(4)))
