"""Ctrl-C at each step of a wait."""

import itertools
import sys
from unittest.mock import Mock

import pytest

import stretto
from hosting import local_config
from stretto import Event
from stretto.apps.kv import KeyValueStore
from stretto.client.subscription import Subscription


def interrupted(step, work):
    """Call `work`, and raise KeyboardInterrupt at its `step`th chance for a signal's handler. Returns its result, or the exception."""
    chances, here = itertools.count(), sys._getframe()

    def chance(frame, kind, _):
        if frame is not here and kind in ("call", "c_return") and next(chances) == step:
            raise KeyboardInterrupt

    sys.setprofile(chance)
    try:
        return work()
    except KeyboardInterrupt as interrupt:
        return interrupt
    finally:
        sys.setprofile(None)


@pytest.mark.parametrize("is_queued", [False, True])
def test_an_interrupted_wait_drops_no_event_and_raises_nothing_else(is_queued):
    event = Event("orders", None, 1, 0, b"")
    for step in range(50):
        events = Subscription(Mock(), Mock(), lambda: None)
        events._take([event] * is_queued)
        if interrupted(step, lambda: events.wait(0.001)) != event:  # noqa: B023
            assert events.wait(0) == (event if is_queued else None)


def test_an_interrupted_call_for_one_life_raises_nothing_else(processes):
    """`hold` and `take` end with such a call."""
    config = local_config(1)
    processes(config)
    with stretto.connect(config) as cluster:
        for step in range(150):
            outcome = interrupted(step, lambda: cluster.in_life(0).call(KeyValueStore.get, b"key"))
            assert outcome is None or type(outcome) is KeyboardInterrupt
        assert outcome is None
