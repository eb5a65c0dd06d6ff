"""Reads the files of a data directory for a command, while its replica may be running."""

from collections import deque
from pathlib import Path
from typing import Any

from stretto.core.errors import ConfigurationError
lazy from stretto.replication.records import EpochBegan
lazy from stretto.runtime.datadir.epoch_file import EPOCH, read_epoch
lazy from stretto.runtime.datadir.files import ReadOnlyDirectory
lazy from stretto.storage.compressed import COMPRESSED, open_compressed
lazy from stretto.storage.contents import File, read_contents
lazy from stretto.storage.files import Corrupt, ReadableFiles

_WHOLE_BYTES = 8 << 20
"""The size up to which a file is read at once. A small state's log stays below it."""


def read_directory(directory: Path) -> tuple[ReadableFiles, list[File]]:
    """The current files. If a running replica removes some while they are read, they are read again.

    A compressed snapshot is one file. Raises Corrupt.
    """
    files = ReadOnlyDirectory(directory, _WHOLE_BYTES)
    while True:
        names = files.names()
        if (compressed := open_compressed(files)) is not None:
            deque(compressed.frames, maxlen=0)  # its checksum is at its end
            return files, [compressed]
        try:
            contents = read_contents(files)
        except Corrupt:
            if set(files.names()) == set(names):
                raise
        else:
            if COMPRESSED not in files.names():  # else the last segments may have been removed already
                break
    if not contents:
        raise ConfigurationError(
            "holds no replica data; name the directory that was given to `stretto replica` with --data", file=directory
        )
    return files, contents


def check_epoch_file(directory: Path, records: list[Any]) -> None:
    """Raise ConfigurationError if the directory's epoch file is damaged, or is missing although these records need it.

    Records of later epochs do not contain the cluster ID, on which session names depend.
    """
    if read_epoch(directory) is None and any(isinstance(record, EpochBegan) for record in records):
        raise ConfigurationError(f"lacks the file {EPOCH}, without which its log cannot be replayed; put it back", file=directory)
