"""Replicated services as users write them: a class with ordinary typed methods, and its state in containers that undo their changes.

    class Counter(Service):
        def __init__(self) -> None:
            self.total = Cell[int](0)

        @operation
        def add(self, amount: int) -> int:
            self.total.value += amount
            return self.total.value

        @query
        def read(self) -> int:
            return self.total.value

The annotations define how calls are encoded. A call is the MessagePack array [method name, argument, ...]. Methods have names and not
numbers there, so that logs stay readable and methods can be added; the name of one that came with a later version N is followed by `@N`.
A result is its MessagePack value. A failure is the byte 0xc1, with which no MessagePack value begins, and then the array [error name,
text].
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, MutableMapping, MutableSequence, MutableSet, Sequence
from functools import partial, reduce
from itertools import pairwise
from operator import or_
from random import Random
from sys import getsizeof
from types import CodeType, FrameType
from typing import TYPE_CHECKING, Any, ClassVar, Self, TypeVar, get_origin, overload

import msgspec
from msgspec import Raw

from stretto.core.errors import ApplicationError, NotActive, NotPermitted, OperationFailed, OperationSkipped, OutOfMemory, ResultTooLarge
from stretto.core.results import LARGE
from stretto.core.state_machine import ENTROPY_MASK, ENTROPY_STEP, FAILURE, OUT_OF_MEMORY, Past, Refill, Shorten, Undo, encode, name_in
from stretto.services.chunks import ServicePast
from stretto.services.deep_stack import on_own_stack, with_reserve
from stretto.services.encoded_containers import WorkingCopies
from stretto.services.failures import TOO_DEEP, MistakeLog, error_with, failure_of, may_hide_overflow, place_of, release_locals
from stretto.services.growth import growth_of
from stretto.services.instance import ServiceInstance, VersionedRefill, split_version
from stretto.services.interruption import is_interrupt, keep_whole, raise_interrupted
from stretto.services.lint import warn_of_definition
from stretto.services.migration import check_successor, migrate
from stretto.services.signatures import Mark, Method, Runner, methods_of, restored_of
from stretto.services.sizes import SizeEstimate
from stretto.services.undo_log import Container, Journal, roll_back
from stretto.services.values import decoder, type_name
from stretto.services.values.encoding import encode_event
from stretto.services.versions import (
    SINCE_MARK,
    check_inherited_version,
    check_versions,
    code_version,
    first_version,
    has,
    has_version_constant,
    lineage,
    since_of,
)

keep_whole(__name__)

F = TypeVar("F", bound=Callable[..., Any])

MOST_EVENT_BYTES = 65_536
"""The largest encoded event, in bytes, with its topic."""

_WEIGHED = 8
"""The most changes of an undo record whose size `weight` measures."""

_decode_failure = msgspec.msgpack.Decoder(tuple[str, str]).decode


@overload
def operation(method: F, /) -> F: ...
@overload
def operation(*, since: int = 1, until: int | None = None) -> Callable[[F], F]: ...
def operation(method: Any = None, /, *, since: int = 1, until: int | None = None) -> Any:
    """Mark a method of a Service as an operation. It is replicated and may change the state.

    `since`, `until`: the versions of the service that have it, from `since` on and before `until`; None: all later ones.
    """
    return _marker("operation", method, Mark(False, since, until))


@overload
def query(method: F, /) -> F: ...
@overload
def query(*, since: int = 1, until: int | None = None) -> Callable[[F], F]: ...
def query(method: Any = None, /, *, since: int = 1, until: int | None = None) -> Any:
    """Mark a method of a Service as a query: it must not change the state, and sees all operations that had returned before.

    `since`, `until`: as for `operation`.
    """
    return _marker("query", method, Mark(True, since, until))


def _marker(name: str, method: Any, mark: Mark) -> Any:
    def marked(method: Any) -> Any:
        if not hasattr(method, "__code__"):
            raise TypeError(f"@{name} marks a method of a Service, not {method!r}; write it directly above the def")
        method.__stretto_mark__ = mark
        return method

    return marked if method is None else marked(method)


class _Context:
    """The journal of a service, and the time and randomness of the running operation."""

    __slots__ = (
        "asked_for_more",
        "containers",
        "copies",
        "entropy",
        "events",
        "journal",
        "lazy_attributes",
        "may_grow",
        "memory_alarm",
        "random",
        "sealed",
        "time_ns",
    )

    def __init__(self) -> None:
        self.journal: Journal = []
        self.containers: dict[str, Container] = {}
        self.copies = WorkingCopies(self.journal)
        self.lazy_attributes: dict[str, Callable[[], Container]] = {}  # of the old service, during its successor's `upgrade`
        self.sealed = False
        self.time_ns: int | None = None  # None for a query outside the log, which has no randomness either
        self.asked_for_more = False  # whether such a query has asked for time or randomness, or published
        self.entropy = 0
        self.events: list[tuple[str, bytes]] = []
        self.random: Random | None = None
        self.memory_alarm = False
        self.may_grow = False  # whether the running operation has called `allow_growth`; reset only during an alarm


class Service:
    """The base of replicated services.

    The `__init__` of a subclass takes no arguments and assigns the containers. Its methods are marked with `@operation` or `@query`.
    `errors` lists the subclasses of ApplicationError that clients get as themselves; of their attributes, only the text reaches the
    client.

    `version` is the version of this code, counted from 1. Every change of what an operation does needs a new version, which names the
    unchanged old class as `previous`. Replicas run that class until all of them have the new one. A `previous` that is no service class of
    a lower version is an ordinary member. The class then implements the earlier versions too, with `since`, `until` and `self.version`,
    which is the active version inside an operation.

    A service without later versions may have a method or a container called `version` or `upgrade`. A `version` that is no `int`, such as
    "1.0", is an ordinary constant, and the service has version 1.

    A service may have a plain method `restored(self)`. It is called once when a cluster begins with a backup, on all replicas alike and
    before any operation, with the backup's version active. If it raises anything, the cluster does not begin.
    """

    errors: ClassVar[tuple[type[ApplicationError], ...]] = ()
    version: ClassVar[int] = 1

    __stretto_methods__: ClassVar[dict[str, Method]] = {}
    __stretto_context__: _Context

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        cls.__stretto_methods__ = methods_of(cls)
        warn_of_definition(cls)
        names = [error.__name__ for error in cls.errors if issubclass(error, ApplicationError)]
        if len(set(names)) < len(cls.errors):
            raise TypeError(f"{cls.__name__}.errors: each must be a subclass of ApplicationError, and no two may have the same name")
        if shared := [name for name, value in vars(cls).items() if isinstance(value, Container)]:
            raise TypeError(f"{cls.__name__}.{shared[0]} is made in the class; make it in __init__: self.{shared[0]} = ...")
        check_inherited_version(cls)
        newest = code_version(cls)
        if newest > 1 and "upgrade" in cls.__stretto_methods__:
            raise TypeError(f"{cls.__name__}.upgrade: this name belongs to the versions of a service; give the method another one")
        for method in cls.__stretto_methods__.values():
            check_versions(method.where, newest, method.since, method.until)

    def __new__(cls, *args: Any, **kwargs: Any) -> Self:
        service = super().__new__(cls)
        object.__setattr__(service, "__stretto_context__", _Context())
        return service

    def __setattr__(self, name: str, value: Any) -> None:
        context = self.__stretto_context__
        where = f"{type(self).__name__}.{name}"
        if context.sealed:
            raise TypeError(f"{where} is assigned outside __init__, which cannot be undone; make it a Cell")
        if name == "version" and type(value) is int and not has_version_constant(type(self)):
            raise TypeError(f"{where} is assigned; it is the version of the code, written in the class")
        context.containers.pop(name, None)
        if isinstance(value, Container):
            context.copies.attach(value, where)
            check_versions(where, code_version(type(self)), value.since, value.until)
            context.containers[name] = value
        elif isinstance(kind := get_origin(value) or value, type) and issubclass(kind, Container):
            raise TypeError(f"{where} is a type, and no container yet; write it with parentheses: {type_name(value)}()")
        elif isinstance(value, (MutableMapping, MutableSequence, MutableSet, bytearray)):
            raise TypeError(f"{where} is a {type(value).__name__}, which cannot be undone; use Map, SortedMap, SortedSet, List or Cell")
        elif isinstance(value, Service) and value.__stretto_context__.containers:
            raise TypeError(f"{where} is a service, whose containers would be neither undone nor stored; join the classes with combine")
        object.__setattr__(self, name, value)

    def __delattr__(self, name: str) -> None:
        raise TypeError(f"{type(self).__name__}.{name} is deleted, which cannot be undone")

    def upgrade(self, old: Any) -> None:
        """Migrate the state to `self.version`. It is called once, on all replicas alike, when that version becomes active.

        In a class with `previous`, `old` is the old service with its state; `self` already has the contents of the containers that kept
        their names. Otherwise `old` is the old version's number, and `self` has the containers of both versions.

        If this raises anything, its changes are undone, and the old version stays active. A new cluster is upgraded from version 1.
        """

    if not TYPE_CHECKING:  # or every misspelt name of a service would pass the type checker

        def __getattr__(self, name: str) -> Any:
            if make := self.__stretto_context__.lazy_attributes.get(name):
                return vars(self).setdefault(name, make())
            container = self.__stretto_context__.containers.get(name)
            if container is None:
                raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")
            versions = (
                f"from {container.since} on" if container.until is None else f"from {container.since} on and before {container.until}"
            )
            raise AttributeError(f"{type(self).__name__}.{name} exists in versions {versions}; version {self.version} is active")

    @property
    def now_ns(self) -> int:
        """The time of the running operation, in nanoseconds since 1970. A service must use no other time.

        It is the same on every replica: the time at which the client sent the operation, or the time of the operation before, if that is
        later. So it never goes back. Raises RuntimeError outside an operation.
        """
        time_ns = self.__stretto_context__.time_ns
        if time_ns is None:
            self.__stretto_context__.asked_for_more = True
            raise RuntimeError("now_ns is the time of the running operation, and none is running")
        return time_ns

    @property
    def random(self) -> Random:
        """Randomness for the running operation, the same on every replica. A service must use no other. Raises RuntimeError outside one."""
        context = self.__stretto_context__
        if context.time_ns is None:
            context.asked_for_more = True
            raise RuntimeError("random belongs to the running operation, and none is running")
        if context.random is None:
            context.random = Random(context.entropy)
        return context.random

    def allow_growth(self) -> None:
        """Let the running operation grow the state even during a memory alarm, instead of failing with OutOfMemory.

        This is for a small step towards freeing memory, such as leasing a job that is deleted when it is done.
        """
        self.__stretto_context__.may_grow = True

    def publish(self, topic: str, value: Any = None) -> None:
        """Send an event to the subscribers of `topic` once the running operation is committed; see `Cluster.subscribe`.

        `value` is a dataclass, a model, a struct, or plain data with text as keys. It is copied at once. Raises RuntimeError
        outside an operation, TypeError for other data, and ValueError if topic and value together exceed 64 KiB or hold invalid Unicode. If
        the operation fails, nothing is published.
        """
        context = self.__stretto_context__
        if context.time_ns is None:
            context.asked_for_more = True
            raise RuntimeError("publish belongs to a running operation, and none is running")
        if not isinstance(topic, str):
            raise TypeError(f"a topic is a str, not {topic!r}")
        encoded = encode_event(value)
        name = topic.encode()  # fail here: invalid text, or a subclass of str, would crash each replica that sends the event
        size = len(name) + len(encoded)
        if size > MOST_EVENT_BYTES:
            raise ValueError(f"an event of {size} bytes; at most {MOST_EVENT_BYTES} are allowed")
        context.events += [(name.decode(), encoded)]  # no call, at which the stack could end, comes between these two
        context.journal += [(_withdraw, context)]


def _withdraw(context: _Context) -> None:
    """Undo a `publish`, unless the replica has taken the event already; it then discards the event itself."""
    if context.events:
        context.events.pop()


def _run_without_growth(run: Runner, service: Service, call: Any) -> bytes:
    """Run a method during a memory alarm. Raises OutOfMemory if it has grown the state."""
    context = service.__stretto_context__
    context.may_grow = False
    result = run(service, call)
    if not context.may_grow and growth_of(context.journal) > 0:
        raise OutOfMemory
    return result


class ServiceMachine:
    """A service as a StateMachine.

    Every operation ends the same way on every replica: with its result; with its ApplicationError, after its changes are undone; or, if it
    raises anything else, with OperationFailed, after its changes are undone. That includes MemoryError, SystemExit and every other
    BaseException: a call's exception must not end a replica, since it would end all of them. `raise_shortages` makes one exception. An
    operation that recurses too deep is undone and run once more on a stack of its own; see `stretto.services.deep_stack`.

    `on_mistake(error, place)` is called with each such exception, before its text is made; it must not raise.

    It is a LargeMachine, and a VersionedMachine: it begins with version 1 active. It has the methods and containers of the active version
    only: a call of a later one is `NotActive`, whether this code knows it or not. `service` is the object that implements the active
    version; an activation or a restore replaces it if the class has a `previous`.
    """

    def __init__(self, service_class: type[Service]) -> None:
        _methods(service_class)
        self._instances = [*map(ServiceInstance, lineage(service_class))]  # all but the active one are in their initial state
        self.events: list[tuple[str, bytes]] = self._instances[0].context.events
        for old, new in pairwise(self._instances):
            check_successor(old, new)
            new.context.events = self.events
        self.mutable_attributes = self._instances[-1].mutable_attributes
        self.on_mistake: Callable[[BaseException, str], None] = MistakeLog()
        self._is_limited: Callable[[], bool] = lambda: False
        self._is_deep = False
        self.code_version = code_version(service_class)
        self._signatures: dict[int, tuple[str, ...]] = {}
        self._bind(self._instances[0])
        self._show(1)

    def _bind(self, instance: ServiceInstance) -> None:
        """Send calls to this instance. Its fields are copied, since every call reads them."""
        self._instance = instance
        self.service: Service = instance.service
        self._methods = methods = _methods(type(self.service))
        self._variables = instance.variables
        self._context: _Context = instance.context
        self._journal = self._context.journal
        self._codes = {method.call_type: method.code for method in methods.values()}
        self._decode = _call_decoder(methods)
        self._refusal = _refusal_of(instance.name)
        self._size = SizeEstimate()

    def _index_of(self, version: int) -> int:
        """The index of the instance that implements a version, or that follows it if it is skipped."""
        return sum(instance.versions[-1] < version for instance in self._instances[:-1])

    def _show(self, version: int) -> None:
        """Make `version` the active one. Its instance must have the state."""
        instance = self._instances[self._index_of(version)]
        if instance is not self._instance:
            self._instance.reset()
            instance.context.memory_alarm = self._context.memory_alarm
            self._bind(instance)
        self.version = version
        instance.show(version)
        self._run = {method.call_type: self._if_active(method, method.run) for method in self._methods.values()}
        self._run_deep = {method.call_type: self._if_active(method, method.run_deep) for method in self._methods.values()}

    def _if_active(self, method: Method, run: Runner) -> Runner:
        if not has(self.version, method):
            result = self._unknown(str(method.call_type.__struct_config__.tag))
            return lambda service, call: result
        if self._context.copies.is_used:
            run = partial(self._context.copies.run, method, run)
        return partial(_run_without_growth, run) if self._context.memory_alarm else run

    def set_memory_alarm(self, is_raised: bool) -> None:
        """See AlarmMachine."""
        self._context.memory_alarm = is_raised
        self._show(self.version)

    def _unknown(self, tag: str) -> bytes:
        """The result of a call of something that the active version does not have. It must not depend on what this code knows."""
        since = since_of(tag)
        if since <= self.version:
            return self._refusal
        return failure_of(
            NotActive(f"{tag.rpartition(SINCE_MARK)[0]} exists from version {since} on; version {self.version} is active"), ()
        )

    def execute(self, operation: bytes, time_ns: int | None, entropy: int) -> tuple[bytes, Undo]:
        """See StateMachine. `time_ns` is None only for `query`."""
        return self._variables.run(self._execute, operation, time_ns, entropy)

    def _execute(self, operation: bytes, time_ns: int | None, entropy: int) -> tuple[bytes, Undo]:
        try:
            call = self._decode(operation)
        except RecursionError:
            return self._execute_deep(operation, time_ns, entropy)
        except Exception as error:
            self._raise_shortage(error, time_ns)
            return self._unknown(name_in(operation)), None
        context = self._context
        context.time_ns = time_ns
        context.entropy = entropy
        context.random = None
        journal = self._journal
        try:
            result = self._run[type(call)](self.service, call)
        except BaseException as error:
            failure = self._failed(error, self._codes.get(type(call))) if self._abort(error) else None
            return (failure, None) if failure else self._execute_deep(operation, time_ns, entropy)
        if not journal:
            return result, None
        steps = journal[::-1]
        journal.clear()
        return result, steps

    def execute_all(
        self, operations: Sequence[bytes], time_ns: int, entropy: int, results: list[bytes], undos: list[Undo], shorten: Shorten
    ) -> None:
        """See BatchMachine."""
        self._variables.run(self._execute_all, operations, time_ns, entropy, results, undos, shorten)

    def _execute_all(
        self, operations: Sequence[bytes], time_ns: int, entropy: int, results: list[bytes], undos: list[Undo], shorten: Shorten
    ) -> None:
        context, journal, decode, runners, service = self._context, self._journal, self._decode, self._run, self.service
        context.time_ns = time_ns
        free_steps = 0  # operations share an undo record only as long as `weight` measures all of it
        for operation in operations:
            context.entropy = entropy
            context.random = None
            try:
                call = decode(operation)
            except Exception:
                result = self._journaled(*self._execute(operation, time_ns, entropy))
            else:
                try:
                    result = runners[type(call)](service, call)
                except BaseException as error:
                    failure = self._failed(error, self._codes.get(type(call))) if self._abort(error) else None
                    result = failure or self._journaled(*self._execute_deep(operation, time_ns, entropy))
            if len(result) > LARGE:
                result = self._journaled(*shorten(result, journal[::-1] or None))
            results.append(result)
            if journal:
                free_steps -= len(journal)
                if free_steps < 0:
                    undos.append(journal[::-1])
                    free_steps = _WEIGHED - len(journal)
                else:
                    for step in journal:
                        undos[-1].insert(0, step)
                journal.clear()
            entropy = (entropy + ENTROPY_STEP) & ENTROPY_MASK

    def _journaled(self, result: bytes, undo: Undo) -> bytes:
        """Return `result`, with the journal holding the changes of `undo`, as if their operation had just returned."""
        self._journal[:] = reversed(undo or ())
        return result

    def _abort(self, error: BaseException) -> bool:
        """Undo an operation that has raised `error`. Returns False if a stack overflow may be the cause, and re-raises an interrupt."""
        release_locals(error)
        roll_back(self._journal[::-1])
        self._journal.clear()
        if is_interrupt(error):
            raise error
        return not (isinstance(error, RecursionError) if self._is_deep else may_hide_overflow(error))

    def _failed(self, error: BaseException, method: CodeType | None) -> bytes | None:
        """Return the failure for an `error` that `method` has raised; None if its text needs a deeper stack."""
        context = self._context
        self._raise_shortage(error, context.time_ns)
        if type(error) is OutOfMemory:
            return OUT_OF_MEMORY
        try:
            if isinstance(error, ApplicationError):
                declared = self.service.errors  # a container may have that name
                return failure_of(error, declared if isinstance(declared, tuple) else type(self.service).errors)
            place = place_of(error, method)
            result = failure_of(error, (), place)
            if context.time_ns is not None or not context.asked_for_more:  # else the query goes through the log, and succeeds there
                self.on_mistake(error, place)
        except RecursionError:
            return None
        return result

    def raise_shortages(self, is_limited: Callable[[], bool]) -> None:
        """See ForgivingMachine."""
        self._is_limited = is_limited

    def _raise_shortage(self, error: BaseException, time_ns: int | None) -> None:
        if isinstance(error, MemoryError) and time_ns is not None and self._is_limited():
            raise error

    def query(self, operation: bytes) -> bytes | None:
        """See QueryableMachine. An operation that is no query may have changed something, which is undone."""
        context = self._context
        context.asked_for_more = False
        result, undo = self.execute(operation, None, 0)
        if undo is not None:
            self.undo(undo)
            return None
        return None if context.asked_for_more else result

    def _execute_deep(self, operation: bytes, time_ns: int | None, entropy: int) -> tuple[bytes, Undo]:
        """Execute an operation that recursed too deep again, on a stack of its own. If that overflows too, it fails on every replica."""
        if self._is_deep:
            return TOO_DEEP, None
        runners = self._run
        self._is_deep, self._run = True, self._run_deep
        try:
            return on_own_stack(with_reserve, self._execute, operation, time_ns, entropy)
        finally:
            self._is_deep, self._run = False, runners

    def interrupt(self, frame: FrameType) -> None:
        """See InterruptibleMachine. An operation that runs on a stack of its own is not interrupted."""
        if not self._is_deep:
            raise_interrupted(frame)

    def undo(self, undo: Undo) -> None:
        """See StateMachine."""
        if undo is not None:
            roll_back(undo)

    def snapshot(self) -> bytes:
        """See StateMachine. It holds the active version, and the contents of its containers by name."""
        return self._instance.snapshot(self.version)

    def restore(self, snapshot: bytes) -> None:
        """See StateMachine. Raises msgspec.DecodeError and changes nothing if the bytes are no snapshot of this service.

        A container that the snapshot lacks is as `__init__` makes it.
        """
        version, contents = split_version(snapshot)
        self._reader_of(version).restore(contents)
        self._show(version)

    def restored(self, time_ns: int, entropy: int = 0) -> None:
        """See RestoredMachine."""
        method, context = restored_of(type(self.service)), self._context
        if method is None:
            return
        context.time_ns, context.entropy, context.random = time_ns, entropy, None
        try:
            self._variables.run(lambda: on_own_stack(with_reserve, context.copies.run_hook, method, self.service))
        except Exception as error:
            raise msgspec.DecodeError(f"restored() has raised {error!r} at {place_of(error, method.__code__)}") from error
        finally:
            self._journal.clear()
            self.events.clear()  # there are no subscribers yet

    def _reader_of(self, version: int) -> ServiceInstance:
        """The instance that can load a state of this version. Raises msgspec.DecodeError if there is none."""
        instance = self._instances[self._index_of(version)]
        if version not in instance.versions:
            reason = f"it is of version {version}, and this code of {instance.name} is of version {self.code_version}"
            if 1 <= version < self.code_version:
                reason += f" and skips it; name the class of version {version} as `previous`"
            raise msgspec.DecodeError(reason)
        return instance

    # A large state; see LargeMachine

    def past(self) -> Past:
        """See LargeMachine."""
        return ServicePast(self.version, self._instance.containers_of(self.version))

    def refill(self) -> Refill:
        """See LargeMachine."""
        return VersionedRefill(self._refill_of)

    def _refill_of(self, version: int) -> Refill:
        return self._reader_of(version).refill(version, partial(self._show, version))

    def weight(self, undo: Undo) -> int:
        """See LargeMachine. This is an estimate from the shallow sizes of `_WEIGHED` changes."""
        if not undo:
            return 0
        weighed = undo[:_WEIGHED]
        return len(undo) * sum(len(part) if type(part) is Raw else getsizeof(part) for step in weighed for part in step[2:]) // len(weighed)

    def estimate_size(self) -> int:
        """See SizedMachine."""
        return self._size.update(self._instance.containers.values())

    # Versions; see VersionedMachine

    def change_version(self, version: int, time_ns: int, entropy: int) -> bytes:
        """See VersionedMachine."""
        assert self.version <= version <= self.code_version
        if version == self.version:  # as for a memory alarm, when there may be no memory for another stack
            return encode(version)
        return on_own_stack(with_reserve, self._upgrade, version, time_ns, entropy)

    def _upgrade(self, version: int, time_ns: int, entropy: int) -> bytes:
        instances = self._instances[self._index_of(self.version) : self._index_of(version) + 1]
        try:
            migrate(instances, self.version, version, time_ns, entropy)
        except BaseException as error:
            self._show(self.version)
            if len(instances) > 1 and isinstance(error, ApplicationError):
                # Replicas compare the text of an ApplicationError, which later code that skips this version could not reproduce.
                error = RuntimeError(error).with_traceback(error.__traceback__)
            code = getattr(type(self.service).upgrade, "__code__", None) if len(instances) == 1 else None
            return self._variables.run(self._failed, error, code) or TOO_DEEP
        self._show(version)
        return encode(version)

    def signature(self, version: int) -> tuple[str, ...]:
        """See VersionedMachine. Replicas send the signature each second, so it is cached."""
        if version not in self._signatures:
            self._signatures[version] = self._instances[self._index_of(version)].signature(version)
        return self._signatures[version]


def newest(service_class: type[Service]) -> ServiceMachine:
    """A machine outside a cluster, with the newest version active. Raises ApplicationError with which its upgrade failed."""
    machine = ServiceMachine(service_class)
    result = machine.change_version(machine.code_version, 0, 0)
    if result.startswith(FAILURE):
        raise ServiceCodec(service_class).failure(result)
    return machine


class ServiceCodec:
    """Encodes the calls of a service and decodes their results, for its clients."""

    def __init__(self, service_class: type[Service]) -> None:
        self.methods = _methods(service_class)
        self.name = service_class.__name__
        self._lineage = lineage(service_class)
        self._decode_call = _call_decoder(self.methods)
        self._names = {method.call_type: method.name for method in self.methods.values()}
        own = (ApplicationError, OperationFailed, OperationSkipped, NotActive, NotPermitted, OutOfMemory, ResultTooLarge)
        errors: tuple[type[ApplicationError], ...] = (*own, *service_class.errors)
        self._errors = {error.__name__: error for error in errors}

    def encode(self, method: str, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None) -> bytes:
        """Encode a call of `method` with these arguments as an operation.

        Raises TypeError that names method and parameter if an argument does not fit, AttributeError if there is no such method.
        """
        return self.method(method).encode(args, kwargs or {})

    def reads(self, method: str) -> bool:
        """Whether a call of `method` is probably answered without a place in the log; see `Client.call` in `stretto.core.node`."""
        return self.method(method).reads

    def call(self, operation: bytes) -> tuple[str, tuple[Any, ...]]:
        """Return the method and the arguments of an encoded call. Raises msgspec.DecodeError if it is no operation of this service."""
        try:
            call = self._decode_call(operation)
        except (UnicodeDecodeError, RecursionError) as error:
            raise msgspec.DecodeError(str(error)) from None
        return self._names[type(call)], msgspec.structs.astuple(call)

    def decode(self, method: str, result: bytes) -> Any:
        """Decode the result of a call of `method`: return what it returned, or raise the ApplicationError with which it failed."""
        if result.startswith(FAILURE):
            raise self._not_active(method, result) or self.failure(result)
        decode = self.method(method).decode_result
        try:
            try:
                return decode(result)
            except RecursionError:
                return on_own_stack(decode, result)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise OperationFailed(f"{self.name}.{method} gave a result that is not of its annotated type: {error}") from None

    def _not_active(self, method: str, result: bytes) -> NotActive | None:
        """Explain a refusal by a `previous` class. That class cannot do so itself, since it knows nothing of later versions."""
        if len(self._lineage) == 1 or all(result != _refusal_of(old.__name__) for old in self._lineage[:-1]):
            return None
        for new, old in pairwise(reversed(self._lineage)):
            before = old.__stretto_methods__.get(method)
            if before is None or before.signature() != self.method(method).signature():
                return NotActive(f"this call of {method} needs version {first_version(new)} of {self.name}, which is not the active one")
        return None

    def method(self, name: str) -> Method:
        """The operation or query of this name. Raises AttributeError if there is none."""
        try:
            return self.methods[name]
        except KeyError:
            raise AttributeError(f"{self.name} has no operation {name!r}; it has {', '.join(sorted(self.methods))}") from None

    def failure(self, result: bytes) -> ApplicationError:
        """The error that a failure stands for."""
        try:
            name, text = _decode_failure(memoryview(result)[1:])
        except (msgspec.DecodeError, UnicodeDecodeError):
            return OperationFailed(f"{self.name} gave a result that cannot be decoded")
        return error_with(self._errors.get(name, ApplicationError), text)


def _methods(service_class: type[Service]) -> dict[str, Method]:
    if not (isinstance(service_class, type) and issubclass(service_class, Service)):
        raise TypeError(f"{service_class!r} is not a subclass of stretto.Service; a service is a class: class Name(stretto.Service)")
    if not service_class.__stretto_methods__:
        raise TypeError(f"{service_class.__name__} has no method that is marked @operation or @query")
    return service_class.__stretto_methods__


def _call_decoder(methods: Mapping[str, Method]) -> Callable[[bytes], Any]:
    return decoder(reduce(or_, (method.call_type for method in methods.values())))


def _refusal_of(service: str) -> bytes:
    return failure_of(ApplicationError(f"no call of the replicas' {service}: the caller has other code"), ())
