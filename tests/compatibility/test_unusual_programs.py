"""Unusual services that ran with release 0.3."""

from functools import wraps

import pytest

import stretto
from stretto.batteries import Records
from stretto.core.state_machine import FAILURE
from stretto.services.service import ServiceCodec, ServiceMachine
from stretto.testing import local


class LowerCase(Records):
    @stretto.query
    @wraps(Records.list_records)
    def list_records(self, prefix="", limit=100):
        return Records.list_records(self, prefix.lower(), limit)


class Traced(LowerCase):
    @stretto.query
    @wraps(LowerCase.list_records)
    def list_records(self, *arguments):
        return super().list_records(*arguments)


@pytest.mark.parametrize("service", [LowerCase, Traced])
def test_wrapped_override_of_list_records_needs_no_after(service):
    records = local(service)
    records.write_record("a", b"")
    assert [key for key, _ in records.list_records("A")] == ["a"]
    with pytest.raises(stretto.OperationFailed):
        records.list_records("A", after="a")


@pytest.mark.parametrize(("cluster_version", "fails"), [(2, False), (3, True)])
def test_logged_call_of_a_wrapped_override_replays_as_it_ran(cluster_version, fails):
    machine = ServiceMachine(LowerCase)
    machine.set_cluster_version(cluster_version)
    result, _ = machine.execute(ServiceCodec(LowerCase).encode("list_records", ("A",)), 1, 0)
    assert result.startswith(FAILURE) == fails


@pytest.mark.parametrize("name", ["_service", "_logged", "_is_state", "_log_once"])
def test_operation_may_have_a_private_name(name):
    @stretto.operation
    def wash(self) -> int:
        return 7

    garage = type("Garage", (stretto.Service,), {name: wash, "wash": wash})
    with stretto.connect(garage) as cluster:
        assert getattr(local(garage), name)() == getattr(cluster.service(garage), name)() == 7
