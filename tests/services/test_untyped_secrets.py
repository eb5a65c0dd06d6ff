"""A `SecretStr` in `Any` would arrive as text that nothing masks, so the call fails."""

from dataclasses import dataclass
from typing import Any
from uuid import UUID

import attrs
import msgspec
import pytest
from pydantic import BaseModel, Field, SecretStr, computed_field

from stretto import OperationFailed, Service, operation
from stretto.core.cluster_version import Since
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.services.values.json import JsonType

SECRET = SecretStr("hunter2")


class User(BaseModel):
    password: SecretStr = SECRET


class Hidden(BaseModel):
    name: str = "Ada"
    password: SecretStr = Field(SECRET, exclude=True)


class Computed(BaseModel):
    @computed_field
    def password(self) -> SecretStr:
        return SECRET


class Open(BaseModel, extra="allow"):
    pass


class Row(msgspec.Struct, array_like=True):
    password: Any


@attrs.define
class Note:
    text: Any


@dataclass
class Envelope:
    sender: User
    body: Any
    note: Note | None = None


LEAKS = {
    "secret": SECRET,
    "model": User(),
    "dump": User().model_dump(),
    "computed": Computed(),
    "nested": {UUID(int=1): [Envelope(User(), None)]},
    "array": Row(SECRET),
}
BODIES = {**LEAKS, "hidden": Hidden(), "revealed": SECRET.get_secret_value()}


class Mail(Service):
    @operation
    def send(self, body: Any) -> None: ...

    @operation
    def echo(self, envelope: Envelope) -> Envelope:
        return envelope

    @operation
    def fetch(self, name: str) -> Envelope:
        return Envelope(User(), BODIES[name])

    @operation
    def extra(self) -> Open:
        return Open(password=SECRET)

    @operation
    def note(self) -> Envelope:
        return Envelope(User(), None, Note(SECRET))


class OrderedMail(Mail):
    ordered_dicts = True


pytestmark = pytest.mark.parametrize("service", [Mail, OrderedMail])


def call(service, method, *arguments, cluster_version=Since.COMPLETE_RESULTS):
    machine, codec = ServiceMachine(service), ServiceCodec(service)
    machine.set_cluster_version(cluster_version)
    return codec.decode(method, machine.execute(codec.encode(method, arguments), 1, 0)[0])


@pytest.mark.parametrize("name", LEAKS)
def test_caller_refuses_an_untyped_secret(service, name):
    with pytest.raises(TypeError, match=r"Mail\.send: an argument holds a SecretStr"):
        ServiceCodec(service).encode("send", [LEAKS[name]])


@pytest.mark.parametrize("request_", [*(("fetch", name) for name in LEAKS), ("extra",), ("note",)], ids="-".join)
def test_result_with_an_untyped_secret_fails_only_from_its_cluster_version_on(service, request_):
    with pytest.raises(OperationFailed, match=f"the result of {request_[0]} holds a SecretStr") as raised:
        call(service, *request_)
    assert "hunter2" not in str(raised.value)
    assert "hunter2" in repr(call(service, *request_, cluster_version=Since.COMPLETE_RESULTS - 1))


@pytest.mark.parametrize(("name", "body"), [("hidden", {"name": "Ada"}), ("revealed", "hunter2")])
def test_annotated_secret_arrives_beside_untyped_data(service, name, body):
    assert call(service, "fetch", name) == call(service, "echo", Envelope(User(), BODIES[name])) == Envelope(User(), body)


def test_json_masks_an_annotated_secret(service):
    assert "hunter2" not in JsonType(Envelope).to_json(call(service, "fetch", "hidden"))
