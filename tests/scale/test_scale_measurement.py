"""The measurement behind the sizes in `docs/how-to/capacity.md`, with few records."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.release, pytest.mark.thorough, pytest.mark.processes, pytest.mark.own_python]


def test_all_steps_complete_and_no_call_fails():
    output = subprocess.check_output([sys.executable, Path(__file__).with_name("measure.py"), "20000"], text=True)
    assert output.count("; 0 of ") == 4
