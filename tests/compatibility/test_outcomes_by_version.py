"""At an earlier release's cluster version, this one executes the logged calls as that one did, with all faults that later versions fix."""

import subprocess
import sys

import pytest
from former import ROOT, running, source_of

PROGRAM = """
import builtins, collections, dataclasses, itertools, pathlib, sys, typing, warnings
import attrs, msgspec, pydantic
from typing import Any
from stretto import Service, operation
from stretto.services.service import ServiceCodec, ServiceMachine

SECRET = pydantic.SecretStr("hunter2")

class User(pydantic.BaseModel):
    name: str

class Stored(User, extra="allow"):
    key: pydantic.SecretStr = pydantic.Field(SECRET, exclude=True)

class Mount(pydantic.BaseModel):
    path: pathlib.PurePosixPath

@dataclasses.dataclass
class Order:
    item: Any

@dataclasses.dataclass
class Refund(Order):
    kind: str = dataclasses.field(default="refund", init=False)

@attrs.define
class Account:
    _balance: int

@attrs.define
class Note:
    text: Any

class Line(msgspec.Struct, rename="upper"):
    item: str

class LongLine(Line):
    price: int

moved = collections.OrderedDict(a=1, b=2)
moved.move_to_end("a")
VALUES = [
    (User, Stored(name="Ada", theme="dark")), (User, User.model_construct(name=SECRET)), (Mount, Mount.model_construct(path=SECRET)),
    (Order, Refund(1)), (Order, Order(SECRET)), (Order, {"item": 1, "more": 2}), (Account, Account(9)), (Note, Note(Stored(name="Ada"))),
    (Line, LongLine("tea", 3)), (Line, Line(Refund(1))), (dict[str, User], {SECRET: User(name="Ada")}), (dict[str, int], moved),
]
PLACES = [
    lambda kind, value: (kind, value),
    lambda kind, value: (Any, value),
    lambda kind, value: (tuple[list[kind], Any], ([value, value], None)),
    lambda kind, value: (frozendict[str, kind], frozendict(key=value)),
    lambda kind, value: (Any, [frozendict(key=value)]),
]

def service_with(annotation, value, is_ordered):
    class Shop(Service):
        ordered_dicts = is_ordered

        @operation
        def get(self) -> annotation:
            return value

        @operation
        def announce(self) -> int:
            self.publish("topic", value)
            return self.random.getrandbits(60)

        @operation
        def keep(self, fields: Line | Any) -> list[str]:
            return list(fields)

    return Shop

def execute(service, call):
    machine = ServiceMachine(service)
    machine.set_cluster_version(int(sys.argv[1]))
    getattr(machine, "set_log_hash", id)(lambda: b"a hash")
    print(call.hex(), machine.execute(call, 1, 7)[0], machine.events)

warnings.simplefilter("ignore")
logged = (bytes.fromhex(line.split()[0]) for line in sys.stdin)
for (kind, value), place, is_ordered in itertools.product(VALUES, PLACES, (False, True)):
    service = service_with(*place(kind, value), is_ordered)
    for call in ("get", ()), ("announce", ()), ("keep", [{"theme": "dark"}]):
        execute(service, next(logged, None) or ServiceCodec(service).encode(*call))
"""
"""Prints each call with its result and events. It takes the calls from such lines on its input, if there are any."""


def outcomes(source, cluster_version, log=""):
    command = [sys.executable, "-c", PROGRAM, str(cluster_version)]
    return subprocess.run(command, env=running(source), input=log, capture_output=True, text=True, check=True).stdout


@pytest.mark.processes
@pytest.mark.thorough
def test_version_6_gives_the_outcomes_of_release_0_7(tmp_path):
    log = outcomes(source_of("ec8c54a0", tmp_path), 6)
    assert outcomes(ROOT, 6, log).splitlines() == log.splitlines()
    risen = outcomes(ROOT, 7, log)
    assert ("hunter2" in log, "@caller" in log) == (True, True)
    assert ("hunter2" in risen, "@caller" in risen) == (False, False)


@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.parametrize(("commit", "cluster_version"), [("2ffcaeb6", 7), ("9fe7b87b", 8)])
def test_a_later_version_gives_the_outcomes_of_its_release(commit, cluster_version, tmp_path):
    log = outcomes(source_of(commit, tmp_path), cluster_version)
    assert log
    assert outcomes(ROOT, cluster_version, log).splitlines() == log.splitlines()
