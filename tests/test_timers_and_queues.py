"""The tables in docs/architecture.md of timers and of queues have every timer of the nodes, and bounds that exist."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from stretto.core.config import Limits, Timeouts

ROOT = Path(__file__).parent.parent
SOURCE = ROOT / "src" / "stretto"
SECTION = "## Timers and queues\n"


def tables() -> list[list[tuple[list[str], ...]]]:
    """The names in code style in each cell, of each row, of both tables."""
    section = (ROOT / "docs" / "architecture.md").read_text(encoding="utf-8").partition(SECTION)[2].partition("\n## ")[0]
    found = re.findall(r"^\|---.*\n((?:\|.*\n)+)", section, re.MULTILINE)
    return [[tuple(re.findall(r"`([^`]+)`", cell) for cell in row.strip("|").split("|")) for row in table.splitlines()] for table in found]


def timers(module: Path) -> set[str]:
    """The names of the timers that a module sets with a delay."""
    calls = [node for node in ast.walk(ast.parse(module.read_text(encoding="utf-8"))) if isinstance(node, ast.Call)]
    of_timers = [call.args for call in calls if isinstance(call.func, ast.Attribute) and call.func.attr == "set_timer"]
    return {ast.literal_eval(name) for name, delay in of_timers if not (isinstance(delay, ast.Constant) and delay.value == 0)}


@pytest.mark.thorough
def test_every_timer_is_in_the_table() -> None:
    modules = [module for package in ("replication", "protocols") for module in (SOURCE / package).rglob("*.py")]
    in_code = {(str(module.relative_to(SOURCE)), name) for module in modules for name in timers(module)}
    said_again, _ = tables()
    assert len(in_code) > 15
    pairs = [(module, name) for modules, names, _ in said_again for module in modules for name in names if name in timers(SOURCE / module)]
    assert sorted(pairs) == sorted(in_code)
    assert all(any(name in timers(SOURCE / module) for module in modules) for modules, names, _ in said_again for name in names)


def test_every_bound_is_in_the_code() -> None:
    said_again, waits = tables()
    settings = {*Limits.__struct_fields__, *Timeouts.__struct_fields__}
    for modules, _, bounds in [*said_again, *waits]:
        source = "".join((SOURCE / module).read_text(encoding="utf-8") for module in modules)
        assert source
        for name in bounds:
            assert name in settings or re.search(rf"^(\w+, )?{name}\b.* = ", source, re.MULTILINE), f"{modules} have no {name}"
