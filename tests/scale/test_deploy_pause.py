"""The measurement behind the pause of a deployment in `docs/performance.md`, with few records. Never how fast anything is."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.release, pytest.mark.thorough, pytest.mark.processes, pytest.mark.own_python]


def test_both_kinds_of_edit_are_measured():
    output = subprocess.check_output([sys.executable, Path(__file__).with_name("deploy_pause.py"), "both", "20", "2"], encoding="utf-8")
    assert [line.partition(":")[0] for line in output.splitlines()[:2]] == ["an edited method", "a new field"]
