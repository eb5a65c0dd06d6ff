"""Operations for the records in simulation: a pure function of a random source."""

from __future__ import annotations

from random import Random

from stretto.batteries.records import Records
from stretto.services.service import ServiceCodec

_encode = ServiceCodec(Records).encode

FEW = 20
_VERSIONS = 200


def workload(random: Random, keys: int = FEW) -> bytes:
    """One operation of a mix on one of `keys` records, but of no more than `FEW`, since versions are guessed: 45% write_record and 10%
    delete_record, a third of both with a version that is expected, 30% read_record, 10% present_record, 5% list_records.
    """
    key, draw = f"key {random.randrange(min(keys, FEW))}", random.random()
    expected = random.choice((None, None, None, None, 0, random.randrange(_VERSIONS)))
    if draw < 0.45:
        return _encode("write_record", (key, random.randbytes(2), expected))
    if draw < 0.55:
        return _encode("delete_record", (key, expected))
    if draw < 0.95:
        return _encode("read_record" if draw < 0.85 else "present_record", (key,))
    return _encode("list_records", (key[:5], random.randint(1, 5)))
