"""The process with another hash seed, when a service fails or prints there."""

import os
import sys

import pytest

from stretto import Cell, Service, operation
from stretto.testing import check_service


class Failing(Service):
    def __init__(self) -> None:
        self.count = Cell[int](0)

    @operation
    def add(self) -> None:
        self.count.value += 1


class Talking(Service):
    def __init__(self) -> None:
        self.count = Cell[int](0)

    @operation
    def add(self) -> None:
        print("-" * 100_000)


if "FAILS_AT_IMPORT" in os.environ:
    sys.exit("no settings")


@pytest.mark.processes
def test_failed_import_is_reported(monkeypatch):
    monkeypatch.setenv("FAILS_AT_IMPORT", "1")
    with pytest.raises(RuntimeError, match="could not import and run Failing:\nno settings"):
        check_service(Failing, max_examples=5, max_operations=8)


@pytest.mark.processes
def test_a_service_may_print_more_than_a_pipe_holds(monkeypatch):
    monkeypatch.setattr("builtins.print", lambda *_, **__: None)  # only in this process
    check_service(Talking, max_examples=5, max_operations=8)
