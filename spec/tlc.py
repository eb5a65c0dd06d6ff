"""Runs TLC, the model checker of TLA+."""

import os
import re
import shutil
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

# TLC's exit statuses.
SUCCESS = 0
DEADLOCK = 11
INVARIANT_VIOLATED = 12


@dataclass(frozen=True)
class Result:
    status: int
    output: str

    @property
    def states(self) -> int:
        """The number of distinct states, from TLC's final summary; 0 if there is none."""
        summary = re.search(r"^\d+ states generated, (\d+) distinct states found", self.output, re.MULTILINE)
        return int(summary[1]) if summary else 0


def missing() -> str | None:
    """What to install, if TLC cannot run."""
    jar = os.environ.get("TLA2TOOLS", "")
    if not Path(jar).is_file():
        return (
            f"TLC is missing: TLA2TOOLS={jar!r} names no file. Download tools/tla2tools.jar from "
            "https://github.com/tlaplus/vscode-tlaplus, then run: make spec TLA2TOOLS=/path/to/tla2tools.jar"
        )
    if shutil.which("java") is None:
        return "TLC needs Java, but java is not on the PATH. Install it, on Debian with: apt install default-jre-headless"
    return None


def run(module: str, configuration: str, files: Mapping[str, bytes] = {}) -> Result:
    """Check a module of this directory. `files`: further input, by name. With one worker, counts and counterexamples repeat."""
    jar = Path(os.environ["TLA2TOOLS"]).resolve()
    with TemporaryDirectory(prefix="stretto-spec-") as directory:
        for source in Path(__file__).parent.glob("*.tla"):
            shutil.copy(source, directory)
        for name, content in {f"{module}.cfg": configuration.encode(), **files}.items():
            Path(directory, name).write_bytes(content)
        java = ["java", "-Xmx1g", "-XX:+UseSerialGC", f"-Djava.io.tmpdir={directory}", "-cp", str(jar)]
        command = [*java, "tlc2.TLC", "-workers", "1", "-noGenerateSpecTE", "-difftrace", module]
        process = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    return Result(process.returncode, process.stdout)
