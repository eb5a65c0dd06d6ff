"""The programs of `stretto bench --against` run on the modules of an earlier release."""

from __future__ import annotations

import json
import subprocess

import pytest
from former import running, source_of

from stretto.lab.bench import turns
from stretto.lab.bench.launcher import command_for


@pytest.mark.processes
@pytest.mark.thorough
def test_turns_run_on_the_flat_layout(tmp_path):
    command = command_for(turns, "{}", "adaptive", "", "parts", "")
    environment = running(source_of("4cfde485", tmp_path))
    done = subprocess.run(command, input="100\n", env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["replica: handle"] > 0
