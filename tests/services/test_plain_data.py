"""Values of type `Any`, whose contents no annotation describes."""

from collections import deque
from enum import Enum
from typing import Any
from uuid import UUID

import pytest
from pydantic import BaseModel, Field

import stretto


class Role(Enum):
    READER = "reader"
    WRITER = "writer"


class User(BaseModel, extra="allow"):
    name: str = "Ada"
    password: str = Field("secret", exclude=True)


class Envelope(BaseModel):
    sender: User
    body: Any


class Directory(stretto.Service):
    def __init__(self) -> None:
        self.settings = stretto.Cell[dict]({})

    @stretto.operation
    def set_role(self, role: Role) -> None:
        self.settings.value["role"] = role

    @stretto.query
    def users(self) -> dict:
        return {UUID(int=1): [User(age=36)]}

    @stretto.query
    def echo(self, envelope: Envelope) -> Envelope:
        return envelope

    @stretto.query
    def roles(self) -> dict:
        return {"roles": set(Role)}

    @stretto.operation
    def publish_deque(self) -> None:
        self.publish("queue", deque())


@pytest.fixture
def directory():
    with stretto.connect(Directory) as cluster:
        yield cluster.service(Directory)


def test_model_in_a_plain_result_arrives_as_its_dump(directory):
    assert directory.users() == {str(UUID(int=1)): [{"name": "Ada", "age": 36}]}


def test_only_the_untyped_model_of_an_argument_is_dumped(directory):
    user = User(password="other")
    assert directory.echo(Envelope(sender=user, body=user)) == Envelope(sender=user, body={"name": "Ada"})


def test_set_that_cannot_be_sorted_is_refused(directory):
    with pytest.raises(stretto.OperationFailed, match="a set has no order"):
        directory.roles()


def test_unsupported_event_keeps_the_released_error_text(directory):
    with pytest.raises(stretto.OperationFailed, match=r"Encoding objects of type collections\.deque is unsupported"):
        directory.publish_deque()


def test_enum_member_that_would_be_read_back_as_its_value_is_refused(directory):
    with pytest.raises(stretto.OperationFailed, match="is of type Role, and would be read back as str"):
        directory.set_role(Role.READER)
