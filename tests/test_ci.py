"""The stages of `.ci/run`, and the cases that they run."""

import os
import re
import shutil
import subprocess
from itertools import product

import pytest

from support.tiers import diverse

TARGETS = """
setup:
	@true
passes fails-once last:
	@echo $@ >> ran
	@test $@ != fails-once -o -e fixed
waits:
	@timeout 60 sh -c "until test -e fixed; do sleep 0.01; done"
fixes:
	@touch fixed
"""


@pytest.fixture
def run(pytestconfig, tmp_path):
    """Runs a command in a checkout whose stages are `TARGETS`."""
    (tmp_path / ".ci").mkdir()
    shutil.copy(pytestconfig.rootpath / ".ci/run", tmp_path / ".ci")
    makefile = (pytestconfig.rootpath / "Makefile").read_text().replace("setup: $(STAMP)", TARGETS)
    (tmp_path / "Makefile").write_text(re.sub("CI_STAGES := .*", "CI_STAGES := waits fails-once fixes", makefile))
    for folder, scripts in {".venv/bin": ["python"], "tools": ["npm", "micromamba"]}.items():  # the set-up installs nothing
        (tmp_path / folder).mkdir(parents=True)
        for name in scripts:
            (tmp_path / folder / name).symlink_to(shutil.which("true"))

    def run(*command):
        environment = {"PATH": f"{tmp_path}/tools:{os.environ['PATH']}"}
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    return run


@pytest.mark.processes
def test_other_stages_run_while_one_waits_and_a_failure_among_them_counts(run):
    result = run(".ci/run")
    assert (result.returncode, re.findall("FAILED: .*", result.stdout)) == (1, ["FAILED: make fails-once"])


@pytest.mark.processes
def test_retry_repeats_only_the_failed_stage(run, tmp_path):
    first = run(".ci/run", "passes", "fails-once", "last")
    assert (first.returncode, re.findall("FAILED: .*", first.stdout)) == (1, ["FAILED: make fails-once"])
    (tmp_path / "fixed").touch()
    assert run("make", "retry").returncode == 0
    assert run("make", "retry").stdout == "no stage has failed\n"
    assert (tmp_path / "ran").read_text().split() == ["passes", "fails-once", "last", "fails-once"]


def test_workflow_has_a_job_for_each_stage(pytestconfig):
    stages = re.search("CI_STAGES := (.*)", (pytestconfig.rootpath / "Makefile").read_text())[1].split()
    workflow = pytestconfig.rootpath / ".github/workflows/ci.yml"
    if not workflow.exists():
        pytest.skip("the sdist has no workflow")
    assert re.search(r"stage: \[(.*)\]", workflow.read_text())[1].split(", ") == stages


def test_sample_of_a_grid_has_each_value_of_each_parameter():
    grid = [{"protocol": protocol, "seed": seed, "disk": disk} for protocol, seed, disk in product("abc", range(4), (False, True))]
    sample = [grid[index] for index in diverse(grid, 4)]
    assert len(sample) == 4
    assert [{case[name] for case in sample} for name in grid[0]] == [{"a", "b", "c"}, {0, 1, 2, 3}, {False, True}]
