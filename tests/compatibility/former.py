"""Programs of a former commit, beside those of today. The commit comes from the repository that holds this file."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def source_of(commit, directory):
    """A directory with the files of this commit. Without the history, as in a shallow clone, the test is skipped; in CI it fails."""
    place = directory / commit
    if place.exists():
        return place
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        give_up = pytest.fail if os.environ.get("CI") == "true" else pytest.skip
        give_up(f"this checkout has no commit {commit} ({archive.stderr.decode().strip()}): run git fetch --unshallow")
    place.mkdir(parents=True)
    subprocess.run(["tar", "-x", "-C", place], input=archive.stdout, check=True)
    return place


def running(source):
    """The environment in which `python -m stretto` and `import stretto` are those of this source tree."""
    return {**os.environ, "PYTHONPATH": str(source / "src")}
