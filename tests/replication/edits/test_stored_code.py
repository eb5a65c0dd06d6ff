"""The active code in a replica's records."""

import pytest

from stretto.core.state_machine import FAILURE
from stretto.replication.edits.stored_code import stored_code_in
from stretto.replication.messages import CONFIGURATION, Configuration, Effect, Request
from stretto.replication.records import Committed, EpochBegan, RolledBack, with_effect
from stretto.replication.rsm.config_entries import encode_configuration
from stretto.services.service import ServiceMachine
from support.edited_services import BOOKINGS

CALL = Request(1, 99, 1, 0, 0, (b"",))


def switch(name, version=1, schema=0):
    configuration = Configuration(version, 10, cluster_version=9, schema=schema, code=name, description=name.encode())
    return Request(0, CONFIGURATION, 0, 0, 0, (encode_configuration(configuration),))


@pytest.fixture
def code(sources):
    return ServiceMachine(sources.load(BOOKINGS)).user_code


@pytest.mark.parametrize(
    ("records", "name"),
    [
        ([switch("b")], "a"),
        ([switch("b"), Committed(2)], "a"),
        ([switch("b"), Committed(3)], "b"),
        ([switch("b"), CALL], "b"),
        ([switch("b"), RolledBack(2), CALL, Committed(3)], "a"),
        ([EpochBegan(1, False)], ""),
    ],
)
def test_only_a_committed_switch_counts(code, records, name):
    found = stored_code_in([switch("a"), CALL, *records], code)
    assert (found.name, found.description) == (name, name.encode())


@pytest.mark.parametrize("change", [{"version": 2}, {"schema": 7}])
def test_a_conversion_without_its_checkpoint_counts_only_for_its_own_code(code, change):
    found = stored_code_in([switch("a"), switch("b", **change), CALL, switch(code.checksum), CALL], code)
    assert (found.name, found.converting) == ("a", "b")
    found = stored_code_in([switch("a"), switch(own := f"{code.checksum}+1", **change), CALL], code)
    assert (found.name, found.converting) == (own, "")


def test_a_failed_conversion_counts_for_no_code(code):
    for name in "b", code.checksum:
        entry = switch(name, version=2)
        found = stored_code_in([switch("a"), entry, RolledBack(1), with_effect(entry, Effect((FAILURE,))), Committed(2)], code)
        assert (found.name, found.converting) == ("a", "")
