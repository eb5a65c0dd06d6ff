"""The measurement behind the history's size in `docs/how-to/capacity.md`, with few calls."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.release, pytest.mark.thorough, pytest.mark.processes, pytest.mark.own_python]


def test_a_replica_compresses_its_history_by_itself():
    command = [sys.executable, Path(__file__).with_name("history_size.py"), "views", "--calls", "200"]
    sizes = re.search(r"([\d,]+) written, ([\d,]+) in the history", subprocess.check_output(command, encoding="utf-8"))
    written, kept = (int(size.replace(",", "")) for size in sizes.groups())
    assert (written > 50_000, kept < 1_000) == (True, True)
