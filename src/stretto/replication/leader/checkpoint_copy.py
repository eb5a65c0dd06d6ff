"""An applier with other stored types compacts its disk with the leader's checkpoint.

Its own checkpoints have its own types. If it stored one, the active code might lose data on that disk, or refuse it, so the edit could not
be taken back. Without any checkpoint, its log would grow for as long as the rollout waits. So whenever the disk needs a checkpoint:

    applier ---FetchCheckpoint---> leader ---CheckpointChunk---> applier ---> disk        the state in memory stays as it is

An observer copies no checkpoint, so with other stored types its log grows until the switch.
"""

from dataclasses import dataclass
from typing import Any
from zlib import crc32

from stretto.core.node import Address
from stretto.replication.checkpoints.checkpoint_reader import CHUNK_BYTES, CheckpointReader
from stretto.replication.checkpoints.checkpoint_writer import CheckpointWriter
from stretto.replication.messages import CheckpointChunk, FetchCheckpoint
from stretto.replication.part import Part, Shared
from stretto.replication.recovery.reorder_buffer import EarlyChunks
from stretto.replication.recovery.state_transfer import StateTransfer
from stretto.replication.rsm.log import Log

_TIMER = "checkpoint_copy"

_TIMEOUT = 8
"""The wait for a chunk, in retransmission intervals."""

_DISK_PAUSE_NS = 2_000_000
"""The pause while the disk lags behind the chunks."""


@dataclass
class _Copy:
    """A checkpoint whose first chunk has come."""

    source: Address
    request: FetchCheckpoint
    """That of the next chunk."""
    writer: CheckpointWriter
    log: Log
    """The state gets another one if a transfer replaces it."""
    totals: tuple[int, int]
    """The bytes of the log, and of its effects, up to the checkpoint."""
    size: int = 0


class CheckpointCopy(Part):
    """The part of a replica that stores the leader's checkpoints while it may not store its own."""

    def __init__(self, shared: Shared, reader: CheckpointReader, transfer: StateTransfer) -> None:
        super().__init__(shared)
        self._wanted = 0  # the disk needs a checkpoint at this position or later; 0 if it needs none
        self._copy: _Copy | None = None
        self._early = EarlyChunks()
        self._reader = reader
        self._transfer = transfer
        self._timeout_ns = _TIMEOUT * shared.config.timeouts.ns("retransmit")
        self.timers = {_TIMER: self._ask}

    def want(self, position: int) -> None:
        """The disk needs a checkpoint at this committed position or later."""
        if not self._wanted:
            self._wanted, self._transfer.on_other_chunk = position, self._on_chunk
            self._ask()

    def _ask(self) -> None:
        """Ask for the next chunk, once the disk can take it and an executor leads."""
        if self.state.may_store:
            return self._end()
        if self._copy is not None and not self._may_continue(self._copy):
            self._give_up()
        if self._copy is not None and self._copy.writer.is_full:
            return self.port.set_timer(_TIMER, _DISK_PAUSE_NS)
        if self._is_led():
            first = FetchCheckpoint(max(self._wanted, self.state.log.start), b"", b"", CHUNK_BYTES)
            self.port.send(self.group.leader, first if self._copy is None else self._copy.request)
        return self.port.set_timer(_TIMER, self._timeout_ns)

    def _is_led(self) -> bool:
        group = self.group
        return group.accepting and not group.is_leader and group.leader not in self.shared.appliers and not self.state.may_store

    def _may_continue(self, copy: _Copy) -> bool:
        """The writer needs the entries after the checkpoint until its compaction has begun, and a configuration releases them."""
        has_entries = bool(copy.writer.written) or copy.log.start <= copy.request.position
        return self._is_led() and copy.source == self.group.leader and copy.log is self.state.log and has_entries

    def _on_chunk(self, source: Address, message: CheckpointChunk) -> None:
        if source != self.group.leader or not self._is_led():
            return self.group.ignore("a checkpoint that was not asked for")
        for chunk in self._early.in_order(source, message, lambda: None if self._copy is None else self._copy.request):
            if self._wanted and crc32(chunk.data) == chunk.checksum:
                self._take(source, chunk)
        return None

    def _take(self, source: Address, chunk: CheckpointChunk) -> None:
        copy = self._copy
        is_of_copy = copy is not None and (chunk.position, chunk.hash) == (copy.request.position, copy.request.hash)
        if not (is_of_copy or chunk.cursor):  # the leader may have a newer checkpoint by now
            copy = self._begin(source, chunk)
        elif not is_of_copy:
            return
        if copy is None or chunk.cursor != copy.request.cursor or not self._may_continue(copy):
            return
        copy.size += len(chunk.data)
        copy.writer.add(chunk)
        if chunk.following is None:
            self._reader.note_read(chunk.position, copy.size, *copy.totals)
            self.port.report("checkpoint copied", position=chunk.position, bytes=copy.size, source=source)
            self._end()
        else:
            copy.request = FetchCheckpoint(chunk.position, chunk.hash, chunk.following, max(copy.size, CHUNK_BYTES))
            self._ask()

    def _begin(self, source: Address, first: CheckpointChunk) -> _Copy | None:
        """Take up a checkpoint, unless we have yet to commit its position."""
        state, position = self.state, first.position
        if not (self._wanted <= position <= state.committed and state.log.matches(position, first.hash)):
            return None
        self._give_up()
        state.effects.stored.layout = None  # the record that has named it may be replaced
        totals = state.log.size_at(position), state.effects.stored.size_at(position)
        request = FetchCheckpoint(position, first.hash, b"", CHUNK_BYTES)
        self._copy = _Copy(source, request, self._reader.new_writer(position), state.log, totals)
        return self._copy

    def _give_up(self) -> None:
        if self._copy is not None:
            self._copy.writer.end()
        self._copy = None
        self._early.clear()

    def _end(self) -> None:
        self._give_up()
        self._wanted, self._transfer.on_other_chunk = 0, None
        self.port.cancel_timer(_TIMER)

    def snapshot(self) -> Any:
        return [self._wanted, self._copy and self._copy.request, self._early.snapshot()]
