"""`Service.caller` and guards, without replicas."""

import asyncio
import logging
import time
from functools import partial, partialmethod, wraps
from types import MethodType

import pytest

import stretto
from stretto import Cell, NotPermitted, Service, guard, operation, query
from stretto.batteries import Locks, hold
from stretto.core.state_machine import encode
from stretto.services.callers import reads_caller
from stretto.services.calls.versions import probe_tag
from stretto.services.service import ServiceMachine
from stretto.testing import EmbeddedCluster, calling_as, local
from support.books import Books
from support.waiting import wait_for


class Phone(Service):
    def __init__(self) -> None:
        self.dialled = Cell[int](0)

    @query
    def last(self) -> int:
        return self.dialled.value


def test_a_test_chooses_the_caller_and_timers_stay_the_operators():
    books = local(Books, check_determinism=True)
    assert (books.whoami(), books.mint() > 0) == ("operator", True)
    with calling_as("cron"):
        assert books.note("a") == "cron"
        with pytest.raises(NotPermitted, match="the key 'cron' may not call mint"):
            books.mint()
        books.later("timer")
        books.advance(2)
    assert books.noted("timer") == "operator"


@pytest.mark.parametrize("name", ["", None])
def test_a_chosen_caller_needs_a_name(name):
    with pytest.raises(ValueError, match="the name of a key"), calling_as(name):
        pass


def test_each_task_of_an_embedded_cluster_has_its_caller():
    async def note(cluster, name):
        with calling_as(name):
            await asyncio.sleep(0)
            return await cluster.call(Books.note, "a")

    async def main():
        async with stretto.connect_async(EmbeddedCluster(Books)) as cluster:
            return await asyncio.gather(note(cluster, "cron"), note(cluster, "shop"))

    assert asyncio.run(main()) == ["cron", "shop"]


def test_an_override_stays_a_guard_of_all_parts_and_must_return_true():
    class Forgetful(Books):
        def permits(self, method):
            return method

    with calling_as("cron"), pytest.raises(NotPermitted):
        local(stretto.combine(Forgetful, Phone)).last()


def logged(function):
    @wraps(function, updated=())
    def wrapper(*arguments):
        return function(*arguments)

    return wrapper


def without_wraps(function):
    return lambda *arguments: function(*arguments)


@pytest.mark.parametrize("decorate", [staticmethod, classmethod, logged, without_wraps, lambda method: logged(without_wraps(method))])
def test_another_decorator_does_not_hide_a_guard(decorate):
    class Closed(Phone):
        permits = decorate(guard(lambda *arguments: False))

    with calling_as("cron"), pytest.raises(NotPermitted):
        local(Closed).last()


class Traced:
    """A decorator that copies no attributes."""

    def __init__(self, function):
        self.function = function

    def __get__(self, service, owner=None):
        return MethodType(self.function, service)


@pytest.mark.parametrize("decorate", [Traced, partialmethod, partial, lambda method: without_wraps(Traced(logged(Traced(method))))])
def test_a_guard_that_an_object_hides_is_a_defect(decorate):
    class Closed(Phone):
        permits = decorate(guard(lambda *arguments: False))

    [defect] = ServiceMachine(Closed).user_code.defects()
    assert defect.startswith("Closed.permits wraps a guard")


def test_an_object_may_wrap_a_guard_that_is_asked():
    class Closed(Phone):
        permits = guard(lambda *arguments: False)
        may_read = partialmethod(permits, "last")

    with calling_as("cron"), pytest.raises(NotPermitted):
        local(Closed).last()


class Open(Phone):
    @guard
    def permits(self, method):
        return True


class Shut(Phone):
    @guard
    def permits(self, method):
        return False


class Opened(Shut):
    def permits(self, method):
        return True


class ShutAgain(Shut):
    def permits(self, method):
        return False


class Wrapped(Phone):
    permits = Traced(guard(lambda *arguments: False))


class Mixin:
    def permits(self, method):
        return True


class Cooperative:
    def permits(self, method):
        return method != "dial" and super().permits(method)


class Explicit:
    def permits(self, method):
        return Shut.permits(self, method)


@pytest.mark.parametrize("bases", [(Open, Shut), (Mixin, Shut), (Opened, ShutAgain), (Open, Wrapped), (Cooperative, Open, Shut)])
def test_a_guard_that_another_base_hides_is_a_defect(bases):
    [defect] = ServiceMachine(type("Both", bases, {})).user_code.defects()
    assert defect.startswith(f"{bases[-2].__name__}.permits hides the guard {bases[-1].__name__}.permits")


@pytest.mark.parametrize(
    ("bases", "members"),
    [((Cooperative, Shut), {}), ((Explicit, Shut), {}), ((Shut, Mixin), {}), ((Open, Shut), {"permits": lambda self, method: False})],
)
def test_a_guard_that_is_called_or_overridden_is_not_hidden(bases, members):
    with calling_as("cron"), pytest.raises(NotPermitted):
        local(type("Both", bases, members)).last()


def test_a_services_own_refusal_reaches_the_client_as_itself():
    class Private(Phone):
        @operation
        def dial(self) -> None:
            raise NotPermitted(f"not for {self.caller}")

    with pytest.raises(NotPermitted, match="not for operator"):
        local(Private).dial()


def test_a_guard_lets_the_version_check_and_empty_operations_through():
    plain, guarded = ServiceMachine(Books), ServiceMachine(Books)
    guarded.set_callers(lambda is_logged: "")  # any guarded call would fail for want of a name
    for probe in (b"", encode([probe_tag(1)]), encode([probe_tag(2)])):
        assert guarded.execute(probe, 1, 0) == plain.execute(probe, 1, 0)


def test_a_container_may_be_called_caller():
    class Display(Service):
        def __init__(self) -> None:
            self.caller = Cell[str]("Ada")

        @query
        def last(self) -> str:
            return self.caller.value

    assert local(Display).last() == "Ada"


def owner_of(service):
    return service.caller


def test_a_use_of_the_caller_is_found_in_a_function_that_a_method_calls():
    class Owned(Phone):
        @query
        def owner(self) -> str:
            return owner_of(self)

    assert [reads_caller(each) for each in (Phone, Locks, Owned, Books)] == [False, False, True, True]


class OfficeHours(Phone):
    @guard
    def permits(self, method: str) -> bool:
        return self.caller == "night-shift" or time.time() % 86_400 > 30_000


def test_a_clock_in_a_guard_is_a_defect():
    [defect] = ServiceMachine(OfficeHours).user_code.defects()
    assert "OfficeHours.permits: time.time" in defect


class Unrenewable(Locks):
    @guard
    def permits(self, method: str) -> bool:
        return method != "renew_lock"


def test_a_refused_renewal_is_logged(caplog, monkeypatch):
    monkeypatch.setattr("stretto.batteries.keepalive._interval_s", lambda lease: 0)
    monkeypatch.setattr("stretto.services.callers._chosen", stretto.services.callers.ContextVar("caller", default="cron"))  # in all threads
    with caplog.at_level(logging.WARNING), stretto.connect(EmbeddedCluster(Unrenewable)) as cluster, hold(cluster, "door", ttl=60):
        wait_for(lambda: caplog.messages, "the refusal is logged")
    [message] = caplog.messages
    assert message.startswith("renew_lock was refused")
    assert message.endswith("NotPermitted: the key 'cron' may not call renew_lock")
