"""Folding: a snapshot of the history gives its log to the one before it, so that its copy of the state can be deleted.

Each stop writes a checkpoint, and so adds a whole state to the history, often with few calls. A few restarts would fill the size limit.
But a checkpoint only repeats the records before it. So the earlier snapshot, with the later one's segments, is a data directory whose log
is longer, and is read like any other.

That needs an unbroken row of segments. A start copies the segments that it finds into its checkpoint, and deletes them. After an orderly
stop that is one empty segment, for which the snapshot has a stand-in; beside a large checkpoint, it stays. After a crash it holds calls,
and the snapshots stay apart.

Directories are open descriptors, and all functions raise OSError.
"""

import os
from contextlib import suppress
from functools import partial

from stretto.runtime.system.permissions import open_private
from stretto.storage.compressed import COMPRESSED, Ends
from stretto.storage.contents import FIRST_GENERATION, checkpoint_name, generation_of, is_data_file, segment_name
from stretto.storage.format import CHECKPOINT, FRAME_BYTES, HEADER_BYTES, SEGMENT, BadHeader, OtherVersion, decode_header

_UNFINISHED = "segment.unfinished"


def end_log(snapshot: int, data: int) -> None:
    """Add the header of the data directory's next segment to a new snapshot, as an empty segment, and cut the zeros off its last one."""
    last = max(_generations(snapshot, SEGMENT), default=0)
    if not last or (header := _header_after(snapshot, last, data)) is None:
        return
    with open(segment_name(last), "r+b", opener=partial(open_private, dir_fd=snapshot)) as file:
        file.truncate(min(_size(snapshot, segment_name(last)), decode_header(header).former_end + FRAME_BYTES))  # a mark may follow
    with open(_UNFINISHED, "wb", buffering=0, opener=partial(open_private, dir_fd=snapshot)) as file:
        file.write(header)
        os.fsync(file.fileno())
    os.rename(_UNFINISHED, segment_name(last + 1), src_dir_fd=snapshot, dst_dir_fd=snapshot)


def ends_of(snapshot: int) -> Ends:
    """Those of a snapshot that is not compressed."""
    checkpoint, last = (max(_generations(snapshot, kind), default=0) for kind in (CHECKPOINT, SEGMENT))
    first_header, last_header = (read_start(snapshot, segment_name(each), HEADER_BYTES) for each in (checkpoint or FIRST_GENERATION, last))
    return Ends(checkpoint and _size(snapshot, checkpoint_name(checkpoint)), first_header, last_header, _size(snapshot, segment_name(last)))


def is_continued(earlier: Ends, later: Ends) -> bool:
    """Whether the later snapshot's checkpoint only repeats the earlier snapshot."""
    try:
        last, first = decode_header(earlier.last_header), decode_header(later.first_header)
    except BadHeader, OtherVersion:
        return False
    if later.checkpoint_bytes <= HEADER_BYTES + FRAME_BYTES:  # an empty checkpoint discards the records before it
        return False
    if first.generation == last.generation:  # no start has copied the checkpoint
        return first == last and earlier.last_bytes == HEADER_BYTES
    return first.generation == last.generation + 1 and first.former_end <= earlier.last_bytes


def extend_log(earlier: int, later: int) -> None:
    """Link the later snapshot's segments into the earlier one, durably. Neither is compressed. Both are readable after each step."""
    first = max(_generations(later, CHECKPOINT))
    for name in [segment_name(generation) for generation in _generations(later, SEGMENT) if generation >= first]:
        os.link(name, _UNFINISHED, src_dir_fd=later, dst_dir_fd=earlier)
        os.rename(_UNFINISHED, name, src_dir_fd=earlier, dst_dir_fd=earlier)  # the first may replace the stand-in
        os.fsync(earlier)


def remove_superseded(snapshot: int) -> None:
    """Remove the checkpoints and segments that the compressed file or a newer checkpoint has replaced."""
    names, newest = os.listdir(snapshot), max(_generations(snapshot, CHECKPOINT), default=0)
    for name in filter(is_data_file, names):
        if COMPRESSED in names or (generation_of(name, CHECKPOINT) or generation_of(name, SEGMENT) or 0) < newest:
            os.unlink(name, dir_fd=snapshot)


def read_start(directory: int, name: str, size: int = -1) -> bytes:
    """The first bytes of a file, by default all; none if it does not exist."""
    with suppress(FileNotFoundError), open(name, "rb", opener=partial(open_private, dir_fd=directory)) as file:
        return file.read(size)
    return b""


def _header_after(snapshot: int, generation: int, directory: int) -> bytes | None:
    """The header of the next segment in `directory`; None unless the snapshot has this segment up to the end that the header names."""
    header = read_start(directory, segment_name(generation + 1), HEADER_BYTES)
    try:
        return header if decode_header(header).former_end <= _size(snapshot, segment_name(generation)) else None
    except BadHeader, OtherVersion:
        return None


def _generations(directory: int, kind: bytes) -> list[int]:
    return sorted(generation for name in os.listdir(directory) if (generation := generation_of(name, kind)))


def _size(directory: int, name: str) -> int:
    return os.stat(name, dir_fd=directory).st_size
