"""What the documents of former releases show works with today's code: commands, programs, configurations, and the example of a service."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest
from former import ROOT, source_of

from stretto.core.config import load_config
from stretto.runtime.local.cluster import LocalCluster, loopback_config

pytestmark = [pytest.mark.processes, pytest.mark.thorough, pytest.mark.xdist_group("pages")]

LISTED = re.compile(r"^# (\w+\.py)\n", re.MULTILINE)


@pytest.fixture(params=["e079fa5", "a670420"])
def page(request, tmp_path_factory):
    """A function that reads a document of a former commit."""
    source = source_of(request.param, tmp_path_factory.mktemp("former"))
    return lambda name: (source / name).read_text("utf-8")


@pytest.fixture
def run(tmp_path):
    """Run a script in a directory in which `stretto` and `python` are those of this test. Its clusters are ended."""
    binaries = tmp_path / "bin"
    binaries.mkdir()
    (binaries / "stretto").write_text(f'#!/bin/sh\nexec "{sys.executable}" -m stretto "$@"\n')
    (binaries / "python").write_text(f'#!/bin/sh\nexec "{sys.executable}" "$@"\n')
    for command in binaries.iterdir():
        command.chmod(0o755)

    def run_script(script):
        environment = os.environ | {"PATH": f"{binaries}:{os.environ['PATH']}"}
        done = subprocess.run(["bash", "-ec", script], cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    yield run_script
    for file in tmp_path.rglob("cluster.toml"):
        LocalCluster(file.parent).stop()


def blocks(language, document):
    return re.findall(rf"^```{language}\n(.*?)^```$", document, re.MULTILINE | re.DOTALL)


def write_programs(document, directory):
    """Write the programs that name a file in their first line, and return these names."""
    programs = {found[1]: text for text in blocks("python", document) if (found := LISTED.match(text))}
    for name, text in programs.items():
        (directory / name).write_text(text, "utf-8")
    return list(programs)


def test_the_commands_of_the_readme_print_what_it_shows(page, run, tmp_path):
    readme = page("README.md")
    assert write_programs(readme, tmp_path) == ["store.py"]
    sessions = [block for block in blocks("console", readme) if block.startswith("$ ")]
    assert len(sessions) == 2
    for session in sessions:
        commands = [line.removeprefix("$ ") for line in session.splitlines() if line.startswith("$ ")]
        shown = "".join(line + "\n" for line in session.splitlines() if not line.startswith("$ "))
        assert run("\n".join(commands)) == shown


def test_the_program_and_the_configuration_of_the_guide_work(page, run, tmp_path):
    guide = page("docs/guide.md")
    LocalCluster.create(tmp_path, loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore")).start()
    (tmp_path / "program.py").write_text(blocks("python", guide)[0], "utf-8")
    assert run("python program.py") == "b'hello'\n"
    (tmp_path / "three-machines.toml").write_text(blocks("toml", guide)[0], "utf-8")
    assert load_config(tmp_path / "three-machines.toml").n == 3


def test_the_service_of_the_manual_works(page, run, tmp_path):
    assert write_programs(page("docs/services.md"), tmp_path) == ["auction.py", "test_auction.py", "bid.py"]
    assert "2 passed" in run("python -m pytest -q -p no:cacheprovider test_auction.py")
    LocalCluster.create(tmp_path, loopback_config(3, "adaptive", "auction:Auction"))
    assert run("stretto cluster up > /dev/null; python bid.py") == "1 Bid(bidder='Ada', amount=10)\n"


def test_the_tests_of_former_examples_pass(tmp_path):
    """They use what the manual and the page about protocols offer to programs."""
    source = source_of("a670420", tmp_path)
    tests = [source / "tests" / "examples" / name for name in ("test_chain.py", "test_services.py")]
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--noconftest", "--rootdir", tmp_path, *tests]
    environment = os.environ | {"PYTHONPATH": f"{ROOT / 'src'}:{source / 'examples'}"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
