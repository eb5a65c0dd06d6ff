"""Reads and changes the files in `history/`."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial

import msgspec

from stretto.runtime.datadir.folding import ends_of
from stretto.runtime.datadir.history_layout import CALLERS, INFO, Info, KeptSnapshot
from stretto.runtime.system.permissions import open_private
from stretto.storage.compressed import Ends

_STEP_BYTES = 4 << 20
"""The space that `shorten` frees of a large file."""


class HistoryFiles:
    """Paths are relative to the open data directory `descriptor`, since another directory may take its path."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self.opener = partial(open_private, dir_fd=descriptor)

    def ends_of(self, snapshot: KeptSnapshot) -> Ends:
        """Raises OSError."""
        if snapshot.summary is not None:
            return snapshot.summary.ends
        with self.opened(snapshot.path) as opened:
            return ends_of(opened)

    def log_bytes(self, snapshot: KeptSnapshot) -> int:
        """The size of a snapshot without its checkpoint."""
        with suppress(OSError):
            return snapshot.size - (snapshot.summary.state_bytes if snapshot.summary else self.ends_of(snapshot).checkpoint_bytes)
        return 0

    @contextmanager
    def opened(self, directory: str) -> Iterator[int]:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY, dir_fd=self.descriptor)
        try:
            yield descriptor
        finally:
            os.close(descriptor)

    def add_callers(self, directory: str, lines: bytes) -> None:
        with open(f"{directory}/{CALLERS}", "ab", opener=self.opener) as file:
            file.write(b"\n" + lines)
            file.flush()
            os.fsync(file.fileno())

    def write_info(self, directory: str, info: Info) -> None:
        with open(f"{directory}/{INFO}", "wb", opener=self.opener) as file:
            file.write(msgspec.json.encode(info))

    def exists(self, path: str) -> bool:
        return os.access(path, os.F_OK, dir_fd=self.descriptor)

    def rename(self, path: str, new: str) -> None:
        os.rename(path, new, src_dir_fd=self.descriptor, dst_dir_fd=self.descriptor)

    def remove(self, directory: str) -> None:
        shutil.rmtree(directory, ignore_errors=True, dir_fd=self.descriptor)

    def shorten(self, directory: str) -> bool:
        """Cut the end off a large file, unless it has another name, as after an interrupted fold. Returns whether there was one."""
        with suppress(OSError):
            for _, _, names, parent in os.fwalk(directory, dir_fd=self.descriptor):
                for name in names:
                    if (found := os.lstat(name, dir_fd=parent)).st_size > _STEP_BYTES and found.st_nlink == 1:
                        with open(f"{directory}/{name}", "r+b", opener=self.opener) as file:
                            file.truncate(found.st_size - _STEP_BYTES)
                            os.fsync(file.fileno())  # some file systems free the space only now
                        return True
        return False

    def size_of(self, directory: str) -> int:
        walk = os.fwalk(directory, dir_fd=self.descriptor)
        return sum(os.stat(name, dir_fd=parent).st_size for _, _, names, parent in walk for name in names)

    def sync(self, path: str) -> None:
        descriptor = os.open(path, os.O_RDONLY, dir_fd=self.descriptor)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
