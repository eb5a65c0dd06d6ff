"""The keys of a large Map are sorted and freed in steps of a fixed size."""

from random import Random

import pytest

from stretto.services.state import sorted_keys
from stretto.services.state.sorted_keys import BucketSort

COUNT = 4_000


class Key(int):
    """Counts comparisons and deallocations."""

    work = freed = 0

    def __lt__(self, other):
        Key.work += 1
        return int(self) < int(other)

    def __del__(self):
        Key.work += 1
        Key.freed += 1


@pytest.fixture(autouse=True)
def _small_scale(monkeypatch):
    for name, value in {"_MAX_BUCKET": 16, "_NEW_BUCKET": 4, "_MAX_CHUNK": 8, "_FREED_AT_ONCE": 32}.items():
        monkeypatch.setattr(sorted_keys, name, value)


def sort_of(numbers):
    return BucketSort(map(Key, numbers[start : start + 20]) for start in range(0, COUNT, 20))


def longest(step):
    most, has_more = 0, True
    while has_more:
        Key.work = 0
        has_more = step()
        most = max(most, Key.work)
    return most


@pytest.mark.parametrize("numbers", [Random(1).sample(range(COUNT), COUNT), range(COUNT), range(COUNT)[::-1], []])
def test_each_step_compares_few_keys(numbers):
    sort = sort_of(numbers)
    assert longest(sort.step) < 250
    assert list(sort.order.span()) == sorted(numbers)


@pytest.mark.parametrize("steps", [300, 1_000, 10_000], ids=["distributing", "sorting", "complete"])
def test_keys_are_freed_a_few_at_a_time(steps):
    sort = sort_of(Random(1).sample(range(COUNT), COUNT))
    for _ in range(steps):
        sort.step()
    assert longest(sort.free) <= 64
    Key.freed = 0
    del sort
    assert Key.freed <= 20
