"""The examples of docs/services.md and docs/how-to/test-a-service.md work as they stand there."""

import re
import shlex
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from stretto.runtime.local.cluster import LocalCluster
from waiting import wait_for

PAGE = (Path(__file__).parent.parent / "docs" / "services.md").read_text(encoding="utf-8")
FILES = dict(re.findall(r"```python\n# (\w+\.py)\n(.*?)```", PAGE, re.DOTALL))


@pytest.fixture
def folder(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).write_text(text, encoding="utf-8")
    return tmp_path


def python(folder, *arguments):
    done = subprocess.run([sys.executable, *arguments], cwd=folder, capture_output=True, text=True, timeout=120)
    return done.stdout + done.stderr


def test_every_example_is_a_file_that_is_run_here():
    assert sorted(FILES) == ["auction.py", "bid.py", "look.py"]
    assert PAGE.count("```python") == len(FILES)


@pytest.mark.thorough
def test_the_tests_pass(folder):
    how_to = (Path(__file__).parent.parent / "docs" / "how-to" / "test-a-service.md").read_text(encoding="utf-8")
    for name, text in re.findall(r"```python\n# (\w+\.py)\n(.*?)```", how_to, re.DOTALL):
        (folder / name).write_text(text, encoding="utf-8")
    assert "4 passed" in python(folder, "-m", "pytest", "-q", "-p", "no:cacheprovider")


@pytest.mark.thorough
def test_the_programs_call_a_cluster_and_an_observer(folder, start_stretto):
    commands = re.findall(r"^stretto (.*)$", PAGE, re.MULTILINE)
    try:
        for command in commands:
            process = start_stretto(*shlex.split(command), cwd=folder)
            said = process.communicate(timeout=120)
            assert process.returncode == 0, said
        assert python(folder, "bid.py") == "10\n"
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        start_stretto("replica", "--at", f"127.0.0.1:{port}", cwd=folder)
        wait_for(lambda: python(folder, "look.py").startswith("Bid(bidder='Ada', amount=10) "), "the observer answers")
    finally:
        LocalCluster(folder).stop()
