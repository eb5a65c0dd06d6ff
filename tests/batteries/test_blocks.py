"""`hold` and `take` as decorators."""

import asyncio
from contextlib import asynccontextmanager, contextmanager
from functools import wraps

import pytest

from stretto.batteries import Locks, hold, take
from stretto.batteries.keepalive import block
from stretto.testing import local

pytestmark = pytest.mark.usefixtures("no_yielding")


async def coroutine():
    pass


async def async_generator():
    yield 1


def generator():
    yield 1


@block
def lease():
    yield


def hidden(function):
    return wraps(function)(lambda: function())


@pytest.mark.parametrize("take_it", [hold, take])
@pytest.mark.parametrize("function", [coroutine, async_generator, generator])
def test_a_function_that_would_run_after_the_lease_cannot_be_decorated(take_it, function):
    with pytest.raises(TypeError, match=f"@{take_it.__name__} would end before"):
        take_it(None, "report")(function)


@pytest.mark.parametrize(
    ("function", "kind"),
    [
        (lambda: asyncio.sleep(0), "an `async def`"),
        (hidden(async_generator), "an `async def`"),
        (asynccontextmanager(async_generator), "an `async def`"),
        (hidden(generator), "a generator"),
        (contextmanager(generator), "a generator"),
    ],
)
def test_a_body_behind_another_decorator_does_not_run_after_the_lease(function, kind):
    with pytest.raises(TypeError, match=f"@lease would end before {kind} runs"):
        lease()(function)()


@pytest.mark.parametrize("function", [wraps(generator)(lambda: list(generator())), lambda: (each for each in [1])])
def test_a_body_that_has_run_may_give_any_result(function):
    assert list(lease()(function)()) == [1]


def test_a_decorated_function_holds_the_lock_in_each_call():
    locks = local(Locks)

    class Cluster:
        life = 1

        def call(self, method, *arguments):
            return getattr(locks, method.__name__)(*arguments)

    holder = hold(Cluster(), "report")(lambda: locks.lock_holder("report"))
    assert [holder(), holder(), locks.lock_holder("report")] == [1, 2, None]
