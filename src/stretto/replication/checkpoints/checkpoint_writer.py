"""Writing a checkpoint to the disk while it is read."""

from collections.abc import Callable
from typing import TypeAlias

from stretto.core.node import Message, Port
from stretto.core.streaming import RecordSink, StreamingPort
from stretto.replication.messages import StoredChunk
from stretto.replication.rsm.checkpoint import as_record
from stretto.replication.rsm.state import ReplicatedState

MAX_HELD_CHUNKS = 16
"""The number of chunks from which on a checkpoint is streamed. A smaller one goes to the disk at once, and needs no waiting thread."""

Surroundings: TypeAlias = Callable[[], tuple[list[Message], list[Message]]]
"""Returns the records that a node needs before and after those of its state."""


class CheckpointWriter:
    """Replaces the persisted records by the checkpoint at `position`, and the log after it.

    When the compaction begins, it gets that log as it is then; later changes follow as ordinary
    records. So a long compaction keeps neither chunks nor further entries in memory.
    """

    def __init__(self, port: Port, state: ReplicatedState, position: int, surroundings: Surroundings) -> None:
        self.written = 0
        """`Port.written` when the compaction began."""
        self._port = port
        self._state = state
        self._surroundings = surroundings
        self._chunks: list[StoredChunk] = []
        self._sink: RecordSink | None = None
        state.checkpoints.kept_after[self] = position

    @property
    def is_full(self) -> bool:
        """See `RecordSink`."""
        return self._sink is not None and self._sink.is_full

    @property
    def needs_retry(self) -> bool:
        """See `RecordSink`."""
        return self._sink is not None and self._sink.needs_retry

    def add(self, chunk: StoredChunk) -> None:
        """Take the next chunk. The last one completes the compaction."""
        if self._sink is not None:
            self._sink.write(as_record(chunk))
            if chunk.following is None:
                self._sink.close()
            return
        self._chunks.append(as_record(chunk))
        if chunk.following is None:
            first, last = self._take_records(chunk.position)
            self._port.compact([*first, *last])
        elif len(self._chunks) == MAX_HELD_CHUNKS and isinstance(self._port, StreamingPort):
            first, last = self._take_records(chunk.position)
            self._sink = self._port.compact_streamed(last)
            for record in first:
                self._sink.write(record)

    def _take_records(self, position: int) -> tuple[list[Message], list[Message]]:
        """The records before and after the chunks that are still to come."""
        before, after = self._surroundings()
        records = [*before, *self._chunks], [*self._state.records_after(position), *after]
        self.written = self._port.written or 0
        self._release()
        return records

    def end(self) -> None:
        """Give the checkpoint up, unless its last chunk has been added."""
        self._release()
        if self._sink is not None:
            self._sink.abort()

    def _release(self) -> None:
        self._chunks = []
        self._state.checkpoints.release(self)
