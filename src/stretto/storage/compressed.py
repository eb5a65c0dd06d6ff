"""A compressed snapshot of the history: the records of a checkpoint and of its segments, in one file.

    a skippable zstd frame of 512 bytes    the `Summary`, as JSON that is padded with spaces
    a zstd frame with a checksum           blocks, each a length (4 bytes, big-endian) and a MessagePack array of records

The checkpoint comes first, so a small change of a large value refers to the copy there. An empty block ends it. Each fold appends a zstd
frame with further blocks. `zstd -d` gives the blocks.
"""

import io
import struct
from collections.abc import Buffer, Iterator
from dataclasses import dataclass
from typing import BinaryIO
lazy from compression import zstd

import msgspec

from stretto.core.errors import ConfigurationError
from stretto.core.history_rules import StateFormat
from stretto.storage.contents import File
from stretto.storage.files import Content, Corrupt, ReadableFiles
from stretto.storage.format import BadHeader, Frame, OtherVersion, decode_header

COMPRESSED = "records.zst"
"""The name of the file. Once it exists, the snapshot's checkpoint and segments do not count."""
SUMMARY_BYTES = 512
MAX_WINDOW_LOG = 25
"""The binary logarithm of the largest window. Writing or reading takes about as much memory as the window."""

_SKIPPABLE = struct.pack("<II", 0x184D2A50, SUMMARY_BYTES - 8)
_LENGTH_BYTES = 4
_SHORT_WINDOW_LOG = 20
"""Beyond a window of this size, the fastest level finds repeated values only by long-distance matching."""


class Ends(msgspec.Struct, frozen=True):
    """Where the log of a snapshot begins and ends. That tells whether it continues another one."""

    checkpoint_bytes: int
    """The size of the checkpoint before the first segment; 0 if there is none."""
    first_header: bytes
    last_header: bytes
    last_bytes: int
    """The size of the last segment."""


class Summary(msgspec.Struct, frozen=True):
    """What the replica must know of a compressed snapshot without reading all of it."""

    ends: Ends
    format: StateFormat | None
    state_bytes: int
    """The compressed size of the checkpoint."""
    block_bytes: int
    """The size of all blocks before compression, without their lengths."""
    has_effects: bool
    is_outvoted: bool
    """Whether a record says that a majority had other data."""

    def encode(self) -> bytes:
        encoded = _SKIPPABLE + msgspec.json.encode(self)
        assert len(encoded) <= SUMMARY_BYTES
        return encoded.ljust(SUMMARY_BYTES)


class BlockWriter:
    """Writes one zstd frame to `file`, which stays open. `block_bytes`: see `Summary`."""

    def __init__(self, file: BinaryIO, window_log: int) -> None:
        parameter = zstd.CompressionParameter
        options: dict[int, int] = {parameter.compression_level: 1, parameter.checksum_flag: True, parameter.window_log: window_log}
        if window_log > _SHORT_WINDOW_LOG:
            options[parameter.enable_long_distance_matching] = True
        self.block_bytes = 0
        self._compressor = zstd.ZstdCompressor(options=options)
        self._file = file

    def add(self, block: bytes) -> None:
        self.block_bytes += len(block)
        for part in (len(block).to_bytes(_LENGTH_BYTES), block):
            self._file.write(self._compressor.compress(part))

    def end_checkpoint(self) -> None:
        """Add the empty block, and write all before it."""
        self.add(b"")
        self._file.write(self._compressor.flush(zstd.ZstdCompressor.FLUSH_BLOCK))

    def finish(self) -> None:
        self._file.write(self._compressor.flush())


@dataclass(frozen=True, kw_only=True)
class CompressedFile(File):
    """Stands for all files of a snapshot, and has the header of its first segment. A block is a frame, and an empty one a mark."""

    summary: Summary

    @property
    def frames(self) -> Iterator[Frame]:
        """Raises Corrupt, perhaps only after the last frame."""
        return self.frames_within(MAX_WINDOW_LOG)

    def frames_within(self, window_log: int, max_block_bytes: int = 1 << 32) -> Iterator[Frame]:
        """As `frames`, for a process with little memory. Also raises Corrupt for a larger window, and MemoryError for a larger block."""
        path, offset, end = f"{self.place}/{self.name}", 0, self.summary.block_bytes
        try:
            with zstd.ZstdFile(_Stream(self.data), options={zstd.DecompressionParameter.window_log_max: window_log}) as stream:
                while (length := stream.read(_LENGTH_BYTES)) and offset + (size := int.from_bytes(length)) <= end:
                    if size > max_block_bytes:
                        raise MemoryError(f"a block has {size} bytes")
                    yield Frame(offset, stream.read(size))
                    offset += size
        except (zstd.ZstdError, EOFError) as error:
            raise Corrupt(path, 0, f"it cannot be decompressed ({error})") from None
        if length or offset != end:
            raise Corrupt(path, 0, f"its blocks do not have the {end} bytes that its summary names")


class _Stream(io.RawIOBase):
    """Reads a file's content after the summary, with a position of its own."""

    def __init__(self, data: Content) -> None:
        self._data = data
        self._position = SUMMARY_BYTES

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Buffer) -> int:
        view = memoryview(buffer)
        part = self._data[self._position : self._position + len(view)]
        view[: len(part)] = part
        self._position += len(part)
        return len(part)


def open_compressed(files: ReadableFiles) -> CompressedFile | None:
    """The compressed file of a snapshot, of which only the summary is checked; None if it has none.

    Raises Corrupt, StorageFailure, and ConfigurationError if it has another version.
    """
    path = f"{files.place}/{COMPRESSED}"
    try:
        data = files.view(COMPRESSED)
        summary = msgspec.json.decode(data[len(_SKIPPABLE) : SUMMARY_BYTES], type=Summary)
        header = decode_header(summary.ends.first_header)
    except FileNotFoundError:
        return None
    except (msgspec.DecodeError, UnicodeDecodeError, BadHeader) as error:
        raise Corrupt(path, 0, f"its summary is damaged ({error})") from None
    except OtherVersion as other:
        raise ConfigurationError(f"{other}; use the Stretto that wrote it", file=path) from None
    return CompressedFile(files.place, COMPRESSED, header, data, len(data), ends_with_mark=False, summary=summary)
