"""A `frozendict` is searched like a `dict`."""

from collections import OrderedDict
from typing import Any

import attrs
import msgspec
import pytest
from pydantic import BaseModel, SecretStr

from stretto import OperationFailed, Service, operation
from stretto.core.cluster_version import Since
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine


@attrs.frozen
class Account:
    _balance: int = 0


class User(msgspec.Struct):
    name: str


class StoredUser(User):
    password_hash: str


class Settings(BaseModel):
    theme: str = "dark"


class Echo(Service):
    ordered_dicts = True

    @operation
    def accounts(self, value: frozendict[str, Account]) -> frozendict[str, Account]:
        return value

    @operation
    def anything(self, value: Any) -> Any:
        return value

    @operation
    def secret(self) -> Any:
        return frozendict(key=SecretStr("hunter2"))

    @operation
    def users(self) -> frozendict[str, User]:
        return frozendict(ada=StoredUser("Ada", "hunter2"))


def reply_of(method, *arguments, cluster_version=Since.FROZENDICTS):
    machine = ServiceMachine(Echo)
    machine.set_cluster_version(cluster_version)
    return machine.execute(ServiceCodec(Echo).encode(method, arguments), 1, 0)[0]


def call(method, *arguments, **options):
    return ServiceCodec(Echo).decode(method, reply_of(method, *arguments, **options))


def test_a_secret_in_a_frozendict_is_refused():
    with pytest.raises(TypeError, match="an argument holds a SecretStr"):
        call("anything", frozendict(key=SecretStr("hunter2")))
    with pytest.raises(OperationFailed, match="the result of secret holds a SecretStr"):
        call("secret")


def test_a_record_in_a_frozendict_has_exactly_its_fields():
    assert call("accounts", frozendict(ada=Account(9))) == {"ada": Account(9)}
    assert b"hunter2" not in reply_of("users")
    assert call("anything", frozendict(ada=Settings())) == {"ada": {"theme": "dark"}}


def test_a_dict_in_a_frozendict_keeps_its_order():
    ordered = OrderedDict(a=1, b=2)
    ordered.move_to_end("a")
    assert [*call("anything", frozendict(key=ordered))["key"]] == ["b", "a"]


@pytest.mark.skipif(frozendict is dict, reason="this Python has no frozendict")
def test_an_earlier_cluster_version_searches_no_frozendict():
    assert call("secret", cluster_version=Since.FROZENDICTS - 1) == {"key": "hunter2"}
    assert call("accounts", frozendict(ada=Account(9)), cluster_version=Since.FROZENDICTS - 1) == {"ada": Account(0)}
