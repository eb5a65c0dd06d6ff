"""The measurements of `data_tools.py`, with few payments."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.release, pytest.mark.thorough, pytest.mark.processes, pytest.mark.own_python]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [("backup", " 5,002 lines"), ("live --rounds 1", ", data sql "), ("story --calls 2000", " 3 lines")],
)
def test_measurement_reaches_its_result(arguments, expected):
    command = [sys.executable, Path(__file__).with_name("data_tools.py"), *arguments.split(), "--payments", "2000"]
    assert expected in subprocess.check_output(command, encoding="utf-8")
