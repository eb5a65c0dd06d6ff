"""A description is the same in every process and release, and holds no secret."""

import sys
from zlib import crc32

import msgspec
import pytest

from stretto.services.edits.description import read_description
from stretto.services.service import ServiceMachine

SHOP = """\
import dataclasses, datetime, decimal, enum, ipaddress, msgspec, pydantic, stretto, uuid
from stretto.batteries import Locks
from typing import *

class Bits(enum.Flag): A = 1; B = 2
class Cat(msgspec.Struct, tag=True, omit_defaults=True): name: Annotated[str, msgspec.Meta(max_length=9)] = "Tom"
class Dog(msgspec.Struct, tag=True): born: Annotated[datetime.datetime, msgspec.Meta(tz=True)]
class Named(TypedDict): name: NotRequired[str]

class Login(pydantic.BaseModel):
    password: pydantic.SecretStr = pydantic.SecretStr("hunter1")
    pin: pydantic.SecretStr = "hunter2"
    url: pydantic.AnyUrl = "https://ada:hunter3@example.com"
    hint: Any = pydantic.SecretStr("hunter4")

@dataclasses.dataclass
class Order:
    pet: Cat | Dog | None
    parts: frozendict[str, tuple[decimal.Decimal, ...]]
    mark: Literal[1, "a", None]

    def __post_init__(self):
        assert self.mark != "hunter5"

class App(Locks):
    version = 2

    def __init__(self) -> None:
        super().__init__()
        self.orders = stretto.Map[uuid.UUID, Order]()
        self.logins = stretto.List[Login]()
        self.reminders = stretto.Timers[int](self._remind)

    def _remind(self, key: int) -> None: ...

    def upgrade(self, old: int) -> None:
        self.logins.append(Login(pin="hunter6"))

    @stretto.guard
    def permits(self, method: str) -> bool:
        return self.caller == "hunter7"

    @stretto.operation
    def mark(self, bits: Bits, address: ipaddress.IPv4Address) -> Named: ...
"""


def described(service):
    """Without the schema, which has rules of its own, and is no part of a code's name."""
    return msgspec.structs.replace(ServiceMachine(service).user_code.describe(1), schema=0)


def sent(description):
    return msgspec.json.decode(msgspec.json.encode(description))


def test_a_description_arrives_unchanged(sources):
    description = described(sources.load(SHOP))
    assert read_description(sent(description)) == description


def test_no_update_of_stretto_or_msgspec_changes_a_description(sources):
    """The checksum was recorded with release 0.10. It covers a battery and the records of timers, which are Stretto's own."""
    assert crc32(msgspec.json.encode(described(sources.load(SHOP)))) == 1015345199


def test_comments_and_the_order_of_a_union_are_no_part_of_a_description(sources):
    edited = "# a comment\n" + SHOP.replace("Cat | Dog | None", "None | Dog | Cat").replace('[1, "a", None]', '["a", None, 1]')
    assert described(sources.load(edited)) == described(sources.load(SHOP))


def test_the_order_of_a_set_is_no_part_of_a_description(sources):
    """With strings, that order differs between the command's process and a replica's. These numbers collide in any process."""
    source = SHOP.replace("import dataclasses", "import attrs, dataclasses").replace("@dataclasses.dataclass", "@attrs.define")
    source = source.replace("None]\n", "None] = attrs.field(validator=attrs.validators.in_(SET))\n")
    one, other = (described(sources.load(source.replace("SET", each))) for each in ("set([0, 8])", "set([8, 0])"))
    assert one == other


def test_a_description_holds_no_secret_but_notices_another(sources):
    description = described(sources.load(SHOP))
    assert b"hunter" not in msgspec.msgpack.encode(description)
    assert b"Tom" in msgspec.msgpack.encode(description)
    assert described(sources.load(SHOP.replace("hunter1", "hunter9"))) != description


@pytest.mark.thorough
def test_a_replica_describes_the_files_of_its_start(sources, monkeypatch):
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path])
    expected = described(sources.load(SHOP))
    service = sources.load_from(root := sources.write(SHOP))
    ServiceMachine(service).user_code.pin_sources()
    (root / "edited_app.py").write_text(SHOP.replace("hunter", "gatherer"))
    assert described(service) == expected


@pytest.mark.parametrize("change", [{"records": []}, {"indexes": {}}, {"version": None}])
def test_a_description_that_is_not_wholly_understood_is_refused(sources, change):
    with pytest.raises(msgspec.ValidationError):
        read_description(sent(described(sources.load(SHOP))) | change)
