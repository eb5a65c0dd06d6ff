"""The example of docs/transactions.md runs as it stands there, on clusters that its commands make."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest

import stretto
from stretto.cli.main import run
from stretto.runtime.local.cluster import LocalCluster
from stretto.transactions import Store

PAGE = (Path(__file__).parents[2] / "docs" / "transactions.md").read_text(encoding="utf-8")


@pytest.mark.thorough
def test_the_example_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    [example] = re.findall(r"^```python\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
    commands = re.findall(r"^stretto (cluster .*)$", PAGE, re.MULTILINE)
    monkeypatch.chdir(tmp_path)
    try:
        assert [run(shlex.split(command)) for command in commands] == [0] * 4
        exec(example, {})
        with (
            stretto.connect("north/cluster.toml") as north,
            stretto.connect("south/cluster.toml") as south,
            Store({"north": north, "south": south}) as store,
            store.transaction() as accounts,
        ):
            assert (accounts["Ada"], accounts["Bob"]) == (70, 30)
    finally:
        for name in ("north", "south"):
            LocalCluster(tmp_path / name).stop()
