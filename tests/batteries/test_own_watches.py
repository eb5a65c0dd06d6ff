"""`watch` with a query of the user's own."""

from contextlib import closing
from typing import Any

import pytest

import stretto
from stretto.batteries import Record, Records, watch


class Echo(stretto.Service):
    @stretto.query
    def echo(self, result: Any) -> Any:
        return result

    @stretto.query
    def list_records(self, prefix: str) -> list[tuple[str, Record]]:
        return []


class Paired(Records):
    @stretto.query
    def list_records(self, prefix: str) -> tuple[int, None]:
        return len(super().list_records(prefix)), None


def first_value(service, method, name):
    with stretto.connect(service) as cluster, closing(watch(cluster, method, name)) as values:
        return next(values)


@pytest.mark.parametrize("result", [None, True, "no", [1, 2, 3], [1, "soon"]])
def test_result_that_breaks_the_contract_gets_the_remedy(result):
    with pytest.raises(TypeError, match=r"Echo.echo cannot be watched.*changes_of\(Echo.echo, name\)"):
        first_value(Echo, Echo.echo, result)


@pytest.mark.parametrize("result", [[7, None], [7, 500], [7, 0.5], b"\x07\xff"])
def test_any_result_of_two_items_can_be_watched(result):
    assert first_value(Echo, Echo.echo, result) == 7


def test_name_and_result_type_do_not_select_the_paged_watch():
    with pytest.raises(TypeError, match="cannot be watched"):
        first_value(Echo, Echo.list_records, "")


def test_override_of_list_records_may_return_a_pair():
    assert first_value(Paired, Paired.list_records, "") == 0
