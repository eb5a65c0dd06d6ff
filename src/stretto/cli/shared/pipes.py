"""`-` for standard input or output, where a command needs a real file: a backup is read several times, and its copy may start over."""

import os
import shutil
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryFile, gettempdir

import click

from stretto.core.errors import StrettoError
lazy from stretto.cli.shared.scratch import scratch_directory

DASH = "-"

_STDIN = Path("/dev/stdin")


def input_file(name: str) -> Path:
    """The file to read. A pipe at standard input is replaced by a nameless copy, which stays if the process executes itself again."""
    if name not in (DASH, str(_STDIN)):
        return Path(name)
    if sys.platform == "win32":
        raise click.UsageError("standard input cannot be read on Windows; name a file")
    if sys.stdin is None or sys.stdin.isatty():
        raise click.UsageError("standard input is a terminal or closed; redirect it, or name a file")
    if not (_STDIN.is_file() and os.access(_STDIN, os.R_OK)):
        try:
            with TemporaryFile() as copy:
                shutil.copyfileobj(sys.stdin.buffer, copy)
                os.dup2(copy.fileno(), 0)
        except OSError as error:
            raise StrettoError(f"cannot copy standard input to {gettempdir()}: {error.strerror}; set TMPDIR, or name a file") from None
    return _STDIN


@contextmanager
def output_file(name: str) -> Iterator[Path]:
    """The file that the block is to make. Standard output gets its bytes only if the block succeeds."""
    if name != DASH:
        yield Path(name)
        return
    if sys.stdout is None or sys.stdout.isatty():
        raise click.UsageError("standard output is a terminal or closed; redirect it, or name a file")
    with scratch_directory() as directory:
        yield (file := directory / "output")
        try:
            with file.open("rb") as source, open(sys.stdout.fileno(), "wb", closefd=False) as output:
                shutil.copyfileobj(source, output)
                output.flush()
                if stat.S_ISREG(os.fstat(output.fileno()).st_mode):
                    os.fsync(output.fileno())  # NFS reports a full volume only now
        except OSError as error:
            raise StrettoError(f"standard output cannot be written: {error.strerror}; the output is incomplete") from None
