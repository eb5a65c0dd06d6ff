"""The measurement behind the table of everyday calls in `docs/performance.md`. Never how fast anything is."""

import subprocess
import sys
from pathlib import Path

import pytest

from stretto.lab.bench.sites import emulated

pytestmark = [pytest.mark.realtime, pytest.mark.processes, pytest.mark.own_python]


def test_every_kind_of_call_is_measured():
    if reason := emulated.missing():
        pytest.skip(reason)
    output = subprocess.check_output([sys.executable, Path(__file__).with_name("round_trips.py")], text=True)
    assert output.count(" round trips ") == 16
