"""The estimate of a service's size follows what its containers hold."""

from random import Random

import msgspec
import pytest

from stretto import Cell, List, Map, SortedMap, SortedSet
from stretto.services.state.sharded_dict import LARGE
from stretto.services.state.sizes import SizeEstimate

VALUES = [bytes([number]) * 10_000 for number in range(100)]


class Record(msgspec.Struct, frozen=True):
    parts: tuple[bytes, ...]


@pytest.mark.parametrize(
    ("kind", "state"),
    [
        (Map[int, Record], [(key, Record((value,))) for key, value in enumerate(VALUES)]),
        (Map[int, bytes], [(key, b"") for key in range(LARGE + 1)]),
        (SortedMap[int, bytes], list(enumerate(VALUES))),
        (SortedSet[bytes], VALUES),
        (List[bytes], VALUES),
        (Cell[tuple[bytes, ...]], tuple(VALUES)),
    ],
)
def test_a_megabyte_is_seen_to_come_and_go(kind, state):
    container, estimate = kind(()) if isinstance(state, tuple) else kind(), SizeEstimate()
    container.attach("container", [])
    container.restore(state)
    assert estimate.update([container]) == pytest.approx(1_000_000, rel=0.1)
    container.restore(())
    assert estimate.update([container]) < 100


def test_rare_large_values_do_not_make_a_growing_state_seem_to_shrink():
    container, estimate, random = List[bytes](), SizeEstimate(), Random(1)
    container.attach("container", [])
    highest = 0
    for _ in range(500):
        container.append(VALUES[0] if random.random() < 0.03 else b"")
        size = estimate.update([container])
        highest = max(highest, size)
        assert size > 0.9 * highest
