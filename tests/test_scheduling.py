"""Which worker runs which test."""

import re
import shutil
import subprocess
import sys

import pytest

import scheduling

FILES = {
    "conftest.py": "import subprocess\n@pytest.fixture\ndef server(): ...",
    "starting.py": "import multiprocessing",
    "circular.py": "import test_it",
}
TWELVE_TESTS = "import os, pytest\n@pytest.mark.parametrize('n', range(12))\ndef test_it(n):\n    "


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("from stretto.cli.main import run", True),
        ("from starting import start", True),
        ("def test_it(\n    tmp_path, server\n): ...", True),
        ("pytestmark = pytest.mark.usefixtures('server')", True),
        ("import circular\ndef test_it(tmp_path):\n    server = 1", False),
    ],
)
def test_files_with_processes_are_recognised(tmp_path, monkeypatch, source, expected):
    monkeypatch.setattr(scheduling, "TESTS", tmp_path)
    for name, text in (FILES | {"test_it.py": source}).items():
        (tmp_path / name).write_text(text)
    assert scheduling.uses_processes(tmp_path / "test_it.py") is expected


def run_suite(folder, body):
    """The output of two workers for twelve plain tests, and twelve with processes and this body."""
    for name in ("conftest.py", "forks.py", "scheduling.py"):
        shutil.copy(scheduling.TESTS / name, folder)
    (folder / "test_plain.py").write_text(f"{TWELVE_TESTS}pass")
    (folder / "test_real.py").write_text(f"import subprocess\n{TWELVE_TESTS}{body}")
    command = [sys.executable, "-m", "pytest", "-v", "-n", "2", "--dist", "loadgroup", "--process-workers", "1"]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False, timeout=240).stdout


@pytest.mark.thorough
def test_only_process_workers_run_tests_with_processes(tmp_path):
    output = run_suite(tmp_path, "pass")
    assert "24 passed" in output
    real, plain = (set(re.findall(rf"\[(gw\d)\].* PASSED test_{name}", output)) for name in ("real", "plain"))
    assert len(real) == 1
    assert plain - real


@pytest.mark.thorough
def test_all_tests_run_after_the_only_process_worker_dies(tmp_path):
    assert "1 failed, 23 passed" in run_suite(tmp_path, "if n == 7: os._exit(1)")
