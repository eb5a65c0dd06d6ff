"""From cluster version 7 on, the bytes of a result have only the fields that its annotation declares, and no unmasked secret."""

from dataclasses import dataclass, make_dataclass
from pathlib import PurePosixPath
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar

import attrs
import msgspec
import pytest
from pydantic import BaseModel, Field, SecretStr

from stretto import OperationFailed, Service, operation, query
from stretto.core.cluster_version import Since
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.services.values import undeclared_fields

T = TypeVar("T")
HASH = "hunter2"
SECRET = SecretStr(HASH)


class User(BaseModel):
    name: str


class StoredUser(User):
    password_hash: str
    password_salt: str = ""


class OpenUser(User, extra="allow"):
    pass


class Robot(BaseModel):
    serial: int


class Struct(msgspec.Struct, frozen=True, rename="upper"):
    name: str


class StoredStruct(Struct, frozen=True):
    password_hash: str


class Row(msgspec.Struct, array_like=True):
    name: str


class TaggedRow(Row, tag=True):
    pass


class StoredRow(Row):
    password_hash: str
    password_salt: str = ""


@dataclass
class Data:
    name: str


@dataclass
class StoredData(Data):
    password_hash: str


class Typed(TypedDict):
    name: str


@attrs.define(slots=False)
class Note:
    name: str


@dataclass
class Box(Generic[T]):
    content: T


class Tree(msgspec.Struct):
    user: Struct
    children: list[Tree] = []


def with_stray(record):
    record.password_hash = HASH
    return record


RECORDS = {
    "model": (User, User(name="Ada"), StoredUser(name="Ada", password_hash=HASH)),
    "extra field": (User, User(name="Ada"), OpenUser(name="Ada", password_hash=HASH)),
    "struct": (Struct, Struct("Ada"), StoredStruct("Ada", HASH)),
    "array": (Row, Row("Ada"), StoredRow("Ada", HASH)),
    "dataclass": (Data, Data("Ada"), StoredData("Ada", HASH)),
    "dict as dataclass": (Data, Data("Ada"), {"name": "Ada", "password_hash": HASH}),
    "typed dict": (Typed, {"name": "Ada"}, {"name": "Ada", "password_hash": HASH}),
    "attrs": (Note, Note("Ada"), with_stray(Note("Ada"))),
}


def places_of(record):
    """Types that hold the record, each with a function that puts an exact and a larger value there."""
    pair = NamedTuple("Pair", [("first", record), ("second", record)])  # noqa: UP014
    holder = msgspec.defstruct("Holder", [("held", record)], rename="upper", forbid_unknown_fields=True)
    return [
        (record | None, lambda exact, value: value),
        (list[record], lambda exact, value: [exact, value]),
        (dict[int, tuple[record, ...]], lambda exact, value: {1: (exact,), 2: (value,)}),
        (tuple[dict[str, str], record], lambda exact, value: ({"kept": "yes"}, value)),
        (pair, pair),
        (holder, lambda exact, value: holder(value)),
        (Box[record], lambda exact, value: Box(value)),
        (TypedDict("Page", {"held": record}), lambda exact, value: {"held": value}),
    ]


def returning(annotation, value, mark=query, **members):
    def get(self):
        return value

    get.__annotations__ = {"return": annotation}
    return type("Users", (Service,), {"get": mark(get), **members})


def reply_of(service, cluster_version=Since.EXACT_RESULTS):
    machine = ServiceMachine(service)
    machine.set_cluster_version(cluster_version)
    return machine.execute(ServiceCodec(service).encode("get"), 1, 0)[0]


def result_of(service):
    return ServiceCodec(service).decode("get", reply_of(service))


@pytest.mark.sampled
@pytest.mark.parametrize(("record", "exact", "larger"), RECORDS.values(), ids=RECORDS)
def test_a_result_has_only_the_declared_fields(record, exact, larger):
    for annotation, hold in places_of(record):
        service = returning(annotation, hold(exact, larger))
        assert HASH.encode() in reply_of(service, Since.EXACT_RESULTS - 1), annotation
        assert b"password" not in reply_of(service), annotation
        assert result_of(service) == hold(exact, exact), annotation


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (User | Robot, StoredUser(name="Ada", password_hash=HASH), User(name="Ada")),
        (Tree, Tree(Struct("a"), [Tree(StoredStruct("b", HASH))]), Tree(Struct("a"), [Tree(Struct("b"))])),
        (tuple[Data, StoredData], (StoredData("a", HASH), StoredData("b", "")), (Data("a"), StoredData("b", ""))),
        (dict[Struct, int], {StoredStruct("a", HASH): 1}, {Struct("a"): 1}),
        (Data, with_stray(Data("Ada")), Data("Ada")),
    ],
    ids=["union", "recursive", "class that is declared elsewhere", "key", "stray attribute"],
)
def test_fields_are_dropped_by_their_place(annotation, value, expected):
    service = returning(annotation, value, operation, ordered_dicts=True)
    assert (result_of(service), HASH.encode() in reply_of(service)) == (expected, False)


def test_untyped_data_keeps_its_keys():
    assert result_of(returning(Data | Any, {"theme": "dark"})) == {"theme": "dark"}
    assert result_of(returning(list[OpenUser], [OpenUser(name="Ada", theme="dark")]))[0].theme == "dark"


def test_exact_classes_are_not_searched(monkeypatch):
    monkeypatch.delattr(undeclared_fields, "_narrowed")
    for record, exact, _ in (each for name, each in RECORDS.items() if name != "attrs"):
        for annotation, hold in places_of(record):
            assert result_of(returning(annotation, hold(exact, exact))) == hold(exact, exact)


class Account(BaseModel):
    name: str
    key: SecretStr


class Hidden(BaseModel):
    name: str = "Ada"
    key: SecretStr = Field(SECRET, exclude=True)


class Mount(BaseModel):
    path: PurePosixPath


Envelope = make_dataclass("Envelope", [("user", User), ("text", str)])
UNMASKED = {
    "model": (User, User.model_construct(name=SECRET)),
    "beside a model": (Envelope, Envelope(User(name="Ada"), SECRET)),
    "path": (Mount, Mount.model_construct(path=SECRET)),
    "key": (dict[str, User], {SECRET: User(name="Ada")}),
    "excluded field of a model as a dict": (tuple[User, dict[str, str | list[str]]], (User(name="Ada"), Hidden())),
    "renamed field": (tuple[User, Struct], (User(name="Ada"), {"NAME": SECRET})),
    "tuple as a struct": (tuple[User, Row], (User(name="Ada"), (SECRET,))),
    "struct as a tuple": (tuple[User, tuple[str]], (User(name="Ada"), Row(SECRET))),
    "tuple as a tagged struct": (tuple[User, TaggedRow], (User(name="Ada"), ("TaggedRow", SECRET))),
    "set as a tuple": (tuple[User, tuple[str, ...]], (User(name="Ada"), {SECRET})),
    "wrong type": (Robot, Robot.model_construct(serial=SECRET)),
}


@pytest.mark.parametrize(("annotation", "value"), UNMASKED.values(), ids=UNMASKED)
def test_a_secret_in_a_plain_field_fails_the_call(annotation, value):
    service = returning(annotation, value)
    with pytest.raises(OperationFailed):
        result_of(service)
    assert HASH.encode() not in reply_of(service)
    assert HASH.encode() in reply_of(service, Since.EXACT_RESULTS - 1)

    def put(self, value): ...

    put.__annotations__ = {"value": annotation, "return": None}
    with pytest.raises(TypeError, match=r"^Sink\.put: "):
        ServiceCodec(type("Sink", (Service,), {"put": operation(put)})).encode("put", [value])


def test_a_secret_that_is_annotated_or_not_sent_passes():
    account = Account(name="Ada", key=SECRET)
    assert result_of(returning(list[Account], [account])) == [account]
    assert reply_of(returning(User, account)) == msgspec.msgpack.encode({"name": "Ada"})
    assert result_of(returning(Any, Note(Hidden()))) == {"name": {"name": "Ada"}}
    pair = msgspec.defstruct("Pair", [("key", SecretStr), ("note", Any)], array_like=True, tag=True)
    assert result_of(returning(pair, ("Pair", SECRET, Hidden()))) == pair(SECRET, {"name": "Ada"})
