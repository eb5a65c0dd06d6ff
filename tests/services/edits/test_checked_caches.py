"""A compiled file in `__pycache__` runs only if it is of the source's text."""

import os
import py_compile
import sys
from importlib.machinery import SourceFileLoader
from py_compile import PycInvalidationMode

import pytest

from stretto.catalog import service

SHOP = """\
import stretto
from cached_prices import PRICE

class Shop(stretto.Service):
    FEE = 10

    @stretto.query
    def cost(self) -> int:
        return self.FEE + PRICE
"""


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Import the service as a replica does, and return its cost."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path])
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    monkeypatch.setattr(sys, "pycache_prefix", None)

    def start():
        try:
            return service("cached_shop:Shop")().service.cost()
        finally:
            del sys.modules["cached_shop"], sys.modules["cached_prices"]

    return start


def unpack(directory, number):
    """Write a release whose files have the time and the length of every other."""
    files = {directory / "cached_shop.py": SHOP.replace("10", str(number)), directory / "cached_prices.py": f"PRICE = {number}00"}
    for file, text in files.items():
        file.write_text(text)
        os.utime(file, (315532800, 315532800))
    return files


@pytest.mark.parametrize("mode", PycInvalidationMode)
def test_a_start_ignores_the_compiled_files_of_another_text(start, tmp_path, mode):
    for file in unpack(tmp_path, 10):
        py_compile.compile(str(file), invalidation_mode=mode)
    unpack(tmp_path, 25)
    assert start() == 2525


def test_a_second_start_compiles_only_after_an_edit(start, tmp_path, monkeypatch):
    unpack(tmp_path, 10)
    assert start() == 1010
    with monkeypatch.context() as patch:
        patch.setattr(SourceFileLoader, "source_to_code", None)
        assert start() == 1010
    unpack(tmp_path, 25)
    assert start() == 2525
