"""A change of a container is undone wherever it stops. The stack can end at any call, also at one of a built-in function."""

import sys
from itertools import count

import pytest

from stretto.services import containers, ordered, parted
from stretto.services.containers import Map, SortedMap, SortedSet
from stretto.services.journal import roll_back

KEYS = range(0, 40, 2)


@pytest.fixture(autouse=True)
def small_chunks_and_parts(monkeypatch):
    monkeypatch.setattr(ordered, "_MOST", 4)
    monkeypatch.setattr(parted, "PART", 4)
    for module in (containers, parted):
        monkeypatch.setattr(module, "LARGE", 24)


def grow(container):
    for key in range(1, 120, 2):
        container.add(key) if isinstance(container, SortedSet) else container.__setitem__(key, key)


def shrink(container):
    for key in KEYS:
        container.discard(key) if isinstance(container, SortedSet) else container.pop(key)


def grow_and_clear(container):
    grow(container)
    container.clear()


def is_stopped(change, container, calls):
    """Make the change, and let it fail at the call after these. Returns False if it has fewer."""
    left = iter(range(calls))

    def watch(frame, event, _):
        if event in ("call", "c_call") and frame.f_globals["__name__"].startswith("stretto") and next(left, None) is None:
            raise RecursionError

    sys.setprofile(watch)
    try:
        change(container)
    except RecursionError:
        return True
    finally:
        sys.setprofile(None)
    return False


@pytest.mark.parametrize("change", [grow, shrink, grow_and_clear])
@pytest.mark.parametrize("kind", [Map[int, int], SortedMap[int, int], SortedSet[int]], ids=["Map", "SortedMap", "SortedSet"])
def test_a_change_is_undone_at_whichever_call_it_stops(kind, change):
    for calls in count():
        container, journal = kind(), []
        container.attach("Test.it", journal)
        state = list(KEYS) if isinstance(container, SortedSet) else [(key, key) for key in KEYS]
        container.restore(state)
        if not is_stopped(change, container, calls):
            break
        for _ in range(2):
            roll_back(reversed(journal))
            journal.clear()
            assert (container.state(), len(container)) == (state, len(KEYS)), calls
            grow(container)
            shrink(container)
    assert calls >= len(KEYS)
