"""Rewrites snapshots of the history beside a running replica: compresses them, folds compressed ones, and strips their effects.

No call needs this work, but it competes with calls for three things:

- The interpreter. So it pauses after each short step.
- Memory. So it streams, and its windows and blocks must fit the replica's budget.
- Space. So a new file never outgrows the free space, and a write that finds the disk full can interrupt the work.

A new file is synced before it gets its name. So a crash, a failure or a reader finds either the old records or the new ones.
"""

import logging
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain, dropwhile, takewhile
from pathlib import Path
from threading import Event, Lock
from time import monotonic_ns, sleep
from typing import BinaryIO

import msgspec

from stretto.core.history_rules import HistoryRules, StateFormat
from stretto.core.memory import MemoryBudget
from stretto.core.node import Message
from stretto.runtime.datadir.files import ReadOnlyDirectory
from stretto.runtime.system.permissions import open_private
from stretto.storage.compressed import (
    COMPRESSED,
    MAX_WINDOW_LOG,
    SUMMARY_BYTES,
    BlockWriter,
    CompressedFile,
    Ends,
    Summary,
    open_compressed,
)
from stretto.storage.contents import checkpoint_name, read_beginning, read_contents
from stretto.storage.files import Content
from stretto.storage.format import CHECKPOINT, Codec, Frame, Header
from stretto.storage.store import checkpoint_chunks

_STEP_NS, _PAUSE_S = 200_000, 0.000_1
"""For how long the work keeps the interpreter, and for how long it leaves it to the replica then."""
_BLOCK_BYTES = 16 << 10
"""Small frames are read together, and joined into blocks, up to this size."""
_UNSYNCED_BYTES = 1 << 20
"""A sync of the log may have to wait for that of a new file, so this is synced in small parts."""
_MIN_WINDOW_LOG = 20
_SMALL_WINDOW_BYTES, _STATE_SHARE = 4 << 20, 8
"""A changed value finds its previous copy only within the window, but the window takes memory beside the state. So it may take the
checkpoint's size divided by this share, or the small size if that is more."""
_BUDGET_SHARE = 4
"""A window or a frame may take the retention budget divided by this. A frame is also decoded and encoded."""


class Interrupted(Exception):
    """The work was given up, since the process stops or needs the space. It has changed nothing."""


class Failed(Exception):
    """A snapshot is damaged or gone, or there is too little memory or space to rewrite it. It is unchanged."""


class Rewriter:
    """Rewrites the snapshots below the open directory `descriptor`, one at a time. `unfinished`: the path of a file that is being written.

    The methods that write raise Interrupted and Failed.
    """

    def __init__(self, descriptor: int, unfinished: str, record_types: Sequence[type[Message]], rules: HistoryRules) -> None:
        self.memory = MemoryBudget()
        self._descriptor = descriptor
        self._unfinished = unfinished
        self._codec = Codec(record_types)
        self._rules = rules
        self._working = Lock()
        self._is_stopped = False
        self._interruption = Event()
        self._pause_due_ns = 0
        self._is_outvoted = self._has_effects = False  # of the records that were written
        self._remove_unfinished()

    def format_of(self, directory: str) -> StateFormat | None:
        """That of the first state in a snapshot or data directory that is not compressed; None if it is unknown."""
        with suppress(Exception):  # whatever has happened to the files, the replica goes on
            _, frames = read_beginning(ReadOnlyDirectory(Path(directory), dir_fd=self._descriptor))
            return self._rules.format_of(self._records(frames))
        return None

    def interrupt(self) -> bool:
        """End the running work, and wait until it holds no space. Returns whether there was any."""
        was_working = self._working.locked()
        self._interruption.set()
        with self._working:
            self._interruption.clear()
        return was_working

    def stop(self) -> None:
        """Let the running work and all later work raise Interrupted."""
        self._is_stopped = True

    # The three kinds of work

    def compress(self, directory: str, ends: Ends, *, keeps_effects: bool) -> Summary:
        """Write the compressed file of a snapshot, from its other files or itself. The caller removes the other files."""
        return self._work(directory, partial(self._compress, directory, ends, keeps_effects))

    def fold(self, earlier: str, later: str, max_growth: int) -> Summary:
        """Append the log of a compressed snapshot to the one before it, unless that takes more than `max_growth` bytes."""
        return self._work(earlier, partial(self._fold, earlier, later, max_growth))

    def strip(self, directory: str) -> None:
        """Remove the effects of a snapshot that is not compressed, in the format of release 0.9.

        All files but the last, which is normally empty, become one checkpoint. The caller removes them.
        """
        self._work(directory, partial(self._strip, directory))

    def _compress(self, directory: str, ends: Ends, keeps_effects: bool) -> Summary:
        files = self._files(directory)
        state: Iterator[Frame]
        log: Iterator[Frame]
        if (compressed := open_compressed(files)) is not None:
            frames = self._frames(compressed)
            state, log, state_format = takewhile(_has_records, frames), frames, compressed.summary.format
        else:
            contents = read_contents(files, is_lazy=True)
            state = chain.from_iterable(file.frames for file in contents if file.header.kind == CHECKPOINT)
            log = chain.from_iterable(file.frames for file in contents if file.header.kind != CHECKPOINT)
            state_format = self.format_of(directory)
        with self._new_file(f"{directory}/{COMPRESSED}") as file:
            file.seek(SUMMARY_BYTES)
            writer = BlockWriter(file, self._window_log(ends))
            self._write(file, self._blocks(state, keeps_effects), writer.add)
            writer.end_checkpoint()
            state_bytes = file.tell()
            self._write(file, self._blocks(log, keeps_effects), writer.add)
            writer.finish()
            summary = Summary(ends, state_format, state_bytes, writer.block_bytes, self._has_effects, self._is_outvoted)
            file.seek(0)
            file.write(summary.encode())
        return summary

    def _fold(self, earlier: str, later: str, max_growth: int) -> Summary:
        first, second = (open_compressed(self._files(each)) for each in (earlier, later))
        if first is None or second is None:
            raise Failed
        before, after = first.summary, second.summary
        with self._new_file(f"{earlier}/{COMPRESSED}") as file:
            self._write(file, (first.data[at : at + _BLOCK_BYTES] for at in range(0, first.size, _BLOCK_BYTES)), file.write)
            writer = BlockWriter(file, self._window_log(after.ends))
            self._write(file, (frame.payload for frame in dropwhile(_has_records, self._frames(second))), writer.add)
            writer.finish()
            if file.tell() - first.size > max_growth:
                raise Failed
            ends = msgspec.structs.replace(before.ends, last_header=after.ends.last_header, last_bytes=after.ends.last_bytes)
            flags = before.has_effects or after.has_effects, before.is_outvoted or after.is_outvoted
            summary = Summary(ends, before.format, before.state_bytes, before.block_bytes + writer.block_bytes, *flags)
            file.seek(0)
            file.write(summary.encode())
        return summary

    def _strip(self, directory: str) -> None:
        *replaced, last = read_contents(self._files(directory), is_lazy=True)

        def records() -> Iterator[Message]:
            return self._records(chain.from_iterable(file.frames for file in replaced))

        if any(map(self._rules.has_effect, records())):
            header = Header(CHECKPOINT, last.header.identity, last.header.generation)
            stripped = (self._rules.abridged(record, keeps_effect=False) for record in records())
            with self._new_file(f"{directory}/{checkpoint_name(header.generation)}") as file:
                self._write(file, checkpoint_chunks(self._codec, header, stripped), file.write)

    # Steps

    def _work[T](self, directory: str, work: Callable[[], T]) -> T:
        """The files that `work` has opened are closed before the lock is released, so its exception must not outlive this call."""
        with self._working:
            self._is_outvoted = self._has_effects = False
            failure: type[Exception] = Failed
            try:
                self._pace()
                return work()
            except (Interrupted, Failed) as error:
                failure = type(error)
            except Exception as error:  # also a Python without zstd
                details = {"snapshot": directory, "reason": getattr(error, "reason", None) or repr(error)}
                logging.getLogger("stretto.replica").warning("a snapshot of the history keeps its size", extra={"details": details})
            self._remove_unfinished()
        raise failure

    def _pace(self) -> None:
        if self._is_stopped or self._interruption.is_set():
            raise Interrupted
        if monotonic_ns() >= self._pause_due_ns:
            sleep(_PAUSE_S)
            self._pause_due_ns = monotonic_ns() + _STEP_NS

    @property
    def _max_bytes(self) -> int:
        """The limit on a window or a frame."""
        return max(self.memory.retention_bytes // _BUDGET_SHARE, 1 << _MIN_WINDOW_LOG)

    @property
    def _max_window_log(self) -> int:
        return min(self._max_bytes.bit_length() - 1, MAX_WINDOW_LOG)

    def _window_log(self, ends: Ends) -> int:
        window_bytes = max(ends.checkpoint_bytes // _STATE_SHARE, _SMALL_WINDOW_BYTES)
        return min(window_bytes.bit_length() - 1, self._max_window_log)

    def _files(self, directory: str) -> ReadOnlyDirectory:
        return _PacedDirectory(Path(directory), self._descriptor, self._pace, self._max_bytes)

    def _frames(self, file: CompressedFile) -> Iterator[Frame]:
        for frame in file.frames_within(self._max_window_log, self._max_bytes):
            self._pace()
            yield frame

    def _records(self, frames: Iterable[Frame]) -> Iterator[Message]:
        return chain.from_iterable(map(self._codec.records, frames))

    def _blocks(self, frames: Iterable[Frame], keeps_effects: bool) -> Iterator[bytes]:
        rules, encode, records, size = self._rules, msgspec.msgpack.Encoder().encode, list[Message](), 0
        for frame in frames:
            self._pace()
            for record in self._codec.records(frame):
                self._is_outvoted |= rules.is_outvoted(record)
                self._has_effects |= keeps_effects and rules.has_effect(record)
                records.append(rules.abridged(record, keeps_effect=keeps_effects))
            if (size := size + len(frame.payload)) >= _BLOCK_BYTES:
                yield encode(records)
                records, size = [], 0
        if records:
            yield encode(records)

    def _write[T](self, file: BinaryIO, parts: Iterable[T], write: Callable[[T], object]) -> None:
        """Pass each part to `write`, which adds to the file."""
        synced = file.tell()
        for part in parts:
            write(part)
            if file.tell() - synced >= _UNSYNCED_BYTES:
                _sync(file)
                if (synced := file.tell()) > self._free_bytes():
                    raise Failed

    def _free_bytes(self) -> int:
        disk = os.statvfs(self._descriptor)
        return disk.f_bavail * disk.f_frsize

    @contextmanager
    def _new_file(self, path: str) -> Iterator[BinaryIO]:
        opener = partial(open_private, dir_fd=self._descriptor)
        with open(self._unfinished, "wb", opener=opener) as file:
            yield file
            _sync(file)
        os.rename(self._unfinished, path, src_dir_fd=self._descriptor, dst_dir_fd=self._descriptor)
        directory = os.open(os.path.dirname(path), os.O_RDONLY | os.O_DIRECTORY, dir_fd=self._descriptor)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)

    def _remove_unfinished(self) -> None:
        with suppress(OSError):
            os.unlink(self._unfinished, dir_fd=self._descriptor)


def _has_records(frame: Frame) -> bool:
    return bool(frame.payload)


def _sync(file: BinaryIO) -> None:
    file.flush()
    os.fsync(file.fileno())


class _PacedDirectory(ReadOnlyDirectory):
    """Its files call `pace` before each read from the disk, and raise MemoryError for a read of more than `max_bytes`."""

    def __init__(self, directory: Path, dir_fd: int, pace: Callable[[], None], max_bytes: int) -> None:
        super().__init__(directory, whole_bytes=0, dir_fd=dir_fd)
        self._pace = pace
        self._max_bytes = max_bytes

    def view(self, name: str) -> Content:
        return _PacedContent(super().view(name), self._pace, self._max_bytes)


class _PacedContent:
    """Keeps the last part that it has read, since most frames are tiny."""

    def __init__(self, content: Content, pace: Callable[[], None], max_bytes: int) -> None:
        self._content = content
        self._start, self._held = 0, b""
        self._pace = pace
        self._max_bytes = max_bytes

    def __len__(self) -> int:
        return len(self._content)

    def __getitem__(self, part: slice) -> bytes:
        start, stop = part.start or 0, len(self) if part.stop is None else part.stop
        if start < self._start or stop > self._start + len(self._held):
            self._pace()
            if stop - start > self._max_bytes:
                raise MemoryError(f"a frame has {stop - start} bytes")
            self._start, self._held = start, self._content[start : max(stop, start + _BLOCK_BYTES)]
        return self._held[start - self._start : stop - self._start]

    def find(self, wanted: bytes, offset: int) -> int:
        return self._content.find(wanted, offset)
