"""Ctrl-C at each step of a wait."""

import gc
import itertools
import os
import sys
import threading
from concurrent.futures import CancelledError, ThreadPoolExecutor, as_completed
from contextlib import suppress
from functools import partial
from traceback import walk_stack
from unittest.mock import Mock

import pytest

import stretto
from stretto import Event
from stretto.apps.kv import KeyValueStore
from stretto.batteries.keepalive import renewing
from stretto.batteries.lease_calls import Grant, Origin, now
from stretto.client.subscription import Subscription
from stretto.client.waiter import StartedCall
from stretto.transactions import Store
from stretto.transactions.steps import Later
from support.hosting import local_config
from support.signal_points import may_run_handler
from support.waiting import wait_for


def interrupted(step, work):
    """Call `work`, and raise KeyboardInterrupt at its `step`th chance for a signal's handler. Returns its result, or the exception."""
    chances, here = itertools.count(), sys._getframe()

    def chance(frame, event, argument):
        if frame is not here and may_run_handler(event, argument) and next(chances) == step:
            raise KeyboardInterrupt

    gc.disable()  # a finalizer would swallow the interrupt
    sys.setprofile(chance)
    try:
        return work()
    except KeyboardInterrupt as interrupt:
        return interrupt
    finally:
        sys.setprofile(None)
        gc.enable()


@pytest.mark.parametrize("is_queued", [False, True])
def test_an_interrupted_wait_drops_no_event_and_raises_nothing_else(is_queued):
    event = Event("orders", None, 1, 0, b"")
    for step in range(50):
        events = Subscription(Mock(), Mock(), lambda: None)
        events._take([event] * is_queued)
        if interrupted(step, lambda: events.wait(0.001)) != event:  # noqa: B023
            assert events.wait(0) == (event if is_queued else None)


@pytest.mark.parametrize("wait", [StartedCall.result, StartedCall.exception])
def test_an_interrupted_wait_for_a_started_call_raises_nothing_else_and_keeps_no_lock(wait):
    for step in range(50):
        call = StartedCall()
        with suppress(TimeoutError):
            interrupted(step, partial(wait, call, 0.001))
        with ThreadPoolExecutor(1) as network:
            assert network.submit(call.reserve, 0).result()
            network.submit(call.set_result, 7).result()
        assert (call.result(0), call.exception(0)) == (7, None)


def test_a_started_call_is_either_cancelled_or_sent():
    sent, cancelled, seen = StartedCall(), StartedCall(), []
    assert (sent.close_cancellation(), sent.cancel(), sent.running()) == (False, False, True)
    cancelled.add_done_callback(seen.append)
    with ThreadPoolExecutor(2) as threads:
        result, completed = threads.submit(cancelled.result, 60), threads.submit(list, as_completed([cancelled], 60))
        assert (cancelled.cancel(), cancelled.cancel(), cancelled.close_cancellation(), cancelled.cancelled()) == (True,) * 4
        assert isinstance(result.exception(), CancelledError)
        assert completed.result() == seen == [cancelled]


def test_interrupted_pinned_call_raises_nothing_else(processes):
    """`hold` and `take` end with such a call."""
    config = local_config(1)
    processes(config)
    with stretto.connect(config) as cluster:
        for step in range(150):
            outcome = interrupted(step, lambda: cluster.in_life(0).call(KeyValueStore.get, b"key"))
            assert outcome is None or type(outcome) is KeyboardInterrupt
        assert outcome is None


def test_an_interrupted_store_goes_on_finishing_transactions():
    finished = []

    def finish(name):
        finished.append(name)
        yield from ()

    def commit(name):
        yield Later(finish(name))

    for step in range(60):
        with Store({"only": Mock()}) as store:
            interrupted(step, partial(store._run, commit("interrupted")))
            store._run(commit(step))
        assert step in finished


def test_dropped_store_leaves_no_thread():
    before = set(threading.enumerate())
    Store({"only": Mock()})
    gc.collect()
    wait_for(lambda: set(threading.enumerate()) <= before, "the threads end")


def test_an_interrupted_block_with_a_lease_raises_nothing_else_and_leaves_no_thread():
    def block():
        with renewing(Grant(None, Origin(1, os.getpid()), 60, now(), ()), lambda: True):
            pass

    def renewers():
        return [frame for top in sys._current_frames().values() for frame, _ in walk_stack(top) if frame.f_code.co_filename == file]

    file = renewing.__wrapped__.__code__.co_filename
    for step in range(80):
        interrupted(step, block)
    gc.collect()  # ends a block that was interrupted just outside its `try`
    wait_for(lambda: not renewers(), "a thread still renews")
