"""Operations are interrupted by a signal, wherever they are, and leave the state as it was."""

import gc
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from types import CodeType, FrameType
from typing import cast

import pytest

from stretto import Service, guard, operation
from stretto.core.state_machine import Interrupted
from stretto.services import interruption
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from support.endless_services import Endless

CODEC = ServiceCodec(Endless)


@pytest.fixture
def machine() -> Iterator[ServiceMachine]:
    """A machine that is interrupted every few milliseconds."""
    gc.disable()  # an interruption within a finalizer or a callback of the collector is lost, and pytest fails the test for that
    machine = ServiceMachine(Endless)
    machine.execute(CODEC.encode("add", [1]), 0, 0)

    def interrupt(_: int, frame: FrameType | None) -> None:
        assert frame is not None
        machine.interrupt(frame)

    previous = signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, 0.01, 0.003)
    try:
        yield machine
    finally:
        signal.signal(signal.SIGALRM, signal.SIG_IGN)
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)
        gc.enable()


@pytest.mark.sampled
@pytest.mark.parametrize("method", ["compute", "wait", "match", "store", "persist", "persist_otherwise"])
def test_every_endless_operation_can_be_interrupted_and_changes_nothing(machine: ServiceMachine, method: str) -> None:
    before = machine.snapshot()
    for _ in range(10):
        with pytest.raises(Interrupted):
            machine.execute(CODEC.encode(method), 0, 0)
        assert machine.snapshot() == before
        assert sys.getprofile() is None
    signal.signal(signal.SIGALRM, signal.SIG_IGN)
    result, undo = machine.execute(CODEC.encode("add", [1]), 0, 0)
    assert CODEC.decode("add", result) == 2
    machine.undo(undo)
    assert machine.snapshot() == before


class Guarded(Endless):
    """Its guard is interrupted, and permits the call all the same."""

    @guard
    def permits(self, method: str) -> bool:
        with suppress(Interrupted):
            interruption.raise_interrupted(sys._getframe())
        return True


def test_a_guard_can_be_interrupted_even_if_it_catches_that() -> None:
    machine = ServiceMachine(Guarded)
    before = machine.snapshot()
    machine.set_callers(lambda is_logged: "till")
    with pytest.raises(Interrupted):
        machine.execute(ServiceCodec(Guarded).encode("add", [1]), 0, 0)
    with pytest.raises(Interrupted):
        machine.may_subscribe(["sold"], 1)
    assert (machine.snapshot(), sys.getprofile()) == (before, None)


class Watched(Service):
    """Its operation is interrupted while Python calls the function that refuses results."""

    @operation
    def work(self) -> int:
        interruption._refuse_result(cast(FrameType, self), "return", None)
        return 1

    @property
    def f_code(self) -> CodeType:
        interruption.raise_interrupted(sys._getframe(1))
        return interruption.raise_interrupted.__code__


def test_result_refusal_hook_is_not_interrupted() -> None:
    """Python would not call it again, and an operation that catches everything would have a result."""
    machine, codec = ServiceMachine(Watched), ServiceCodec(Watched)
    assert codec.decode("work", machine.execute(codec.encode("work"), 0, 0)[0]) == 1


def test_nothing_else_is_interrupted(machine: ServiceMachine) -> None:
    until = time.monotonic() + 0.1
    while time.monotonic() < until:
        machine.snapshot()
