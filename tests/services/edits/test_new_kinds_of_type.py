"""The checks of edits, with kinds of type that newer versions of Python and msgspec add."""

import msgspec
import pytest
from msgspec import inspect

from stretto.core.user_code import LossyEdit
from stretto.services.edits import layout
from stretto.services.service import ServiceMachine
from support.edited_services import BOOKINGS

FROZEN = BOOKINGS.replace("[int, Booking]", "[int, frozendict[str, Booking]]")
CHUNK = msgspec.msgpack.encode((0, [("bookings", [(1, {"a": {"total": 7, "receipt": "R-17"}})])]))


def code_of(sources, source):
    return ServiceMachine(sources.load(source)).user_code


def test_a_renamed_field_inside_a_frozendict_is_a_loss(sources):
    check = code_of(sources, FROZEN.replace("receipt", "invoice")).loss_check(code_of(sources, FROZEN).layout(1))
    with pytest.raises(LossyEdit, match=r"Booking\.receipt would be lost"):
        check(CHUNK)


def test_an_added_field_inside_a_frozendict_changes_the_schema(sources):
    before, after = (ServiceMachine(sources.load(each)) for each in (FROZEN, FROZEN.replace('"none"', '"none"\n    tax: int = 0')))
    assert before.schema_checksum(1) != after.schema_checksum(1)


def test_an_unknown_kind_is_named_and_its_data_opens_once_it_is_known(sources, monkeypatch):
    class FutureType(inspect.Type):
        pass

    with monkeypatch.context() as patch:
        patch.setattr(layout, "expand", lambda info: FutureType() if hasattr(info, "fields") else info)
        blind = code_of(sources, BOOKINGS)
        assert blind.unknown_types() == ["FutureType"]
        stored = blind.layout(1)
    code = code_of(sources, BOOKINGS)
    assert (code.unknown_types(), code.added_fields(stored)) == ([], [])
    code.loss_check(stored)(msgspec.msgpack.encode((1, [("bookings", [(1, {"total": 7, "receipt": "R-17"})])])))
