"""A temporary directory that does not outlast this process, even if that is killed."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

_CLEANER = "import shutil, sys; sys.stdin.read(); shutil.rmtree(sys.argv[1], ignore_errors=True)"


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """For copies of the data that need a name. Another process removes them once its pipe from this one is closed.

    That process has a session of its own, which a signal to the shell's job does not reach.
    """
    with TemporaryDirectory(prefix="stretto-") as name:
        command = [sys.executable, "-I", "-S", "-c", _CLEANER, name]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True):
            yield Path(name)
