"""Operations for the queues in simulation: a pure function of a random source."""

from __future__ import annotations

from random import Random

from stretto.batteries.queues import Queues
from stretto.lab.models.common import HOUR_MS
from stretto.services.service import ServiceCodec

_encode = ServiceCodec(Queues).encode

FEW = 5
_NUMBERS = 200


def workload(random: Random, keys: int = FEW) -> bytes:
    """One operation of a mix on one of `keys` queues, but of no more than `FEW`, so that their jobs are taken: 30% put_job, 35% take_job,
    20% finish_job and 10% return_job of a guessed job, 5% count_jobs.
    """
    queue, number, draw = f"queue {random.randrange(min(keys, FEW))}", random.randrange(1, _NUMBERS), random.random()
    if draw < 0.30:
        return _encode("put_job", (queue, random.randbytes(2), random.randrange(3)))
    if draw < 0.65:
        return _encode("take_job", (queue, HOUR_MS))
    if draw < 0.85:
        return _encode("finish_job", (number, random.choice((1, 1, 2))))
    if draw < 0.95:
        return _encode("return_job", (number, random.choice((1, 1, 2))))
    return _encode("count_jobs", (queue,))
