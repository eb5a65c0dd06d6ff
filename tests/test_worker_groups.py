"""Tests that share a cluster or ports rely on `xdist_group`, which pytest-xdist 3.8 silently ignores under pytest 9.2."""

import re
import subprocess
import sys

import pytest

TESTS = """
import os, pytest

@pytest.mark.parametrize("group", [pytest.param(name, marks=pytest.mark.xdist_group(name)) for name in "aaaabbbb"])
def test_note_worker(group):
    open(f"{group}.{os.environ['PYTEST_XDIST_WORKER']}.ran", "w").close()
"""


@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.own_python
def test_each_xdist_group_runs_on_one_worker(tmp_path, pytestconfig):
    (tmp_path / "test_groups.py").write_text(TESTS)
    distribution = re.search(r"--dist \w+", (pytestconfig.rootpath / "Makefile").read_text())[0].split()
    subprocess.run([sys.executable, "-m", "pytest", "-n", "2", *distribution], cwd=tmp_path, check=True)
    assert sorted(file.name[0] for file in tmp_path.glob("*.ran")) == ["a", "b"]
