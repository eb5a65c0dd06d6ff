"""Effects in recovery: a replica that lags must not execute an answered call with other code.

An answered call has its effect on the disks of a majority, but not on the others. After a restart of all with an edit, those would get the
request from a peer, and store something else. So a vote, a StartView and Entries have an `Offer`: the effects of the entries that other
code than the receiver's may have executed. Replicas execute all other entries independently, so that damage does not spread. An applier
executes none, and so fetches whatever an offer lacks.

A small request can have an effect of any size, and a stream drops a message above its limit. So an offer has only the effects that fit.
If the receiver's log lacks the entry of another, it fetches that in chunks, before it appends anything:

    receiver ---FetchEffects---> sender ---EffectsChunk---> receiver        until none is missing
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any
from zlib import crc32

import msgspec

from stretto.core.framing import UNDECODABLE
from stretto.core.node import Address
from stretto.core.state_machine import encode
from stretto.replication.messages import Effect, EffectsChunk, FetchEffects, Offer, Request
from stretto.replication.part import Part, Shared
from stretto.replication.rsm.active_code import is_call
from stretto.replication.rsm.effect_log import with_layouts
from stretto.replication.rsm.log import chain

MAX_OFFERED_BYTES = 32 << 20
"""The most bytes of effects in one message."""

_CHUNK_BYTES = 256 << 10

_KEPT_NS = 10_000_000_000
"""For how long a sender keeps the effects that it has encoded for a download, which may be given up."""

_NOT_EXECUTED = Effect(())
"""Stands for the effect of a call that the session table has kept out, so that an applier knows that it needs none."""

_decode_effects = msgspec.msgpack.Decoder(list[Effect | None]).decode


class OfferedEffects:
    """The receiver's bookkeeping. What has arrived stays for the next offer, since a download may outlast a view or a sender."""

    def __init__(self) -> None:
        self.held: dict[bytes, Effect | None] = {}
        """By the hash at its entry, each effect with its layout; None if the sender has none."""
        self._missing: deque[tuple[int, bytes]] = deque()  # consecutive positions, each with its hash
        self._data = bytearray()  # the chunks so far
        self._checksum = 0  # of the whole that they belong to

    def expect(
        self, base: int, base_hash: bytes, entries: Sequence[Request], offer: Offer, is_logged: Callable[[int, bytes], bool] | None = None
    ) -> None:
        """Take the offer for the entries after position `base`. `is_logged(position, hash)`: whether an entry needs no effect here."""
        self._missing.clear()
        effects, summary = [*with_layouts(offer.effects)], base_hash
        for position, request in enumerate(entries[: max(0, offer.last - base)], base + 1):
            summary = chain(summary, request)
            if position - base <= len(effects):
                self.held[summary] = effects[position - base - 1]
            elif self._missing or not (summary in self.held or (is_logged is not None and is_logged(position, summary))):
                self._missing.append((position, summary))
        while self._missing and not entries[self._missing[-1][0] - base - 1].operations:  # as a view's mark, which has no effect
            self._missing.pop()

    @property
    def request(self) -> FetchEffects | None:
        """What to ask the offer's sender for; None if nothing is missing."""
        if not self._missing:
            return None
        return FetchEffects(self._missing[0][0], *self._missing[-1], len(self._data), self._checksum)

    def add(self, chunk: EffectsChunk) -> bool:
        """Take a chunk, if it is the next one, or the first one of other bytes."""
        if not self._missing or (chunk.first, chunk.hash) != (self._missing[0][0], self._missing[-1][1]):
            return False
        if not chunk.offset and chunk.checksum != self._checksum:
            self._data, self._checksum = bytearray(), chunk.checksum
        if (chunk.offset, chunk.checksum) != (len(self._data), self._checksum):
            return False
        self._data += chunk.data
        return len(self._data) < chunk.size or self._finish()

    def _finish(self) -> bool:
        data, self._data = self._data, bytearray()
        try:
            effects = _decode_effects(data) if crc32(data) == self._checksum else []
        except UNDECODABLE:
            return False
        for effect in with_layouts(effects[: len(self._missing)]):
            self.held[self._missing.popleft()[1]] = effect
        return bool(effects)

    def pause(self) -> None:
        """Ask for nothing until the next offer."""
        self._missing.clear()

    def take(self) -> dict[bytes, Effect | None]:
        """Return `held`, and forget everything."""
        held, self.held, self._data = self.held, {}, bytearray()
        self._missing.clear()
        return held

    def snapshot(self) -> Any:
        return [sorted(self.held), self.request]


class EffectTransfer(Part):
    """The part of a replica that makes offers, and serves the effects that they lack."""

    def __init__(
        self, shared: Shared, is_withheld: Callable[[], bool], is_outvoted: Callable[[], bool], has_other_executor: Callable[[], bool]
    ) -> None:
        super().__init__(shared)
        self.is_withheld = is_withheld
        """Whether only a rescue or an applier gets an offer; see `WriteComparison.withholds_effects`."""
        self.is_outvoted = is_outvoted
        """See `WriteComparison.withholds_state`."""
        self.has_other_executor = has_other_executor
        limits = shared.config.limits
        self._max_bytes = min(MAX_OFFERED_BYTES, (limits.max_stream_bytes - limits.max_request_bytes) // 4)  # entries take up to a half
        self._chunk_bytes = max(1, min(_CHUNK_BYTES, limits.max_transfer_bytes))
        self._encoded: dict[tuple[int, bytes], tuple[bytes, int]] = {}  # the effects that are being sent, with their checksum
        self.receivers: list[Callable[[Address, EffectsChunk], None]] = []
        """The handlers of the parts that fetch effects. Each ignores the chunks that it does not await."""
        self.handlers = {FetchEffects: self.on_fetch_effects, EffectsChunk: self._on_chunk}
        self.timers = {"encoded_effects": self._encoded.clear}

    def withholds_from_applier(self, last: int) -> bool:
        """Whether an applier gets no effects up to this position, since our data is outvoted.

        It must get those of committed calls if no other executor is left. It could otherwise never join a majority again.
        """
        return self.is_outvoted() and (last > self.state.committed or self.has_other_executor())

    def offer(self, first: int, last: int, max_bytes: int = MAX_OFFERED_BYTES) -> Offer:
        """The offer of the effects from position `first` to `last`."""
        stored = self.state.effects.stored
        included = stored.last_within(first, last, self.memory.message_bytes(min(max_bytes, self._max_bytes)))
        return Offer(last, tuple(self.between(first, included)))

    def between(self, first: int, last: int) -> list[Effect | None]:
        """The sequence of the effects from position `first` to `last`, as peers get it."""
        state = self.state
        effects = state.effects.stored.between(first, last)
        for position, effect in enumerate(effects, first):
            if effect is None and state.results_at(position) is None and is_call(state.log.entry_at(position)):
                effects[position - first] = _NOT_EXECUTED
        return effects

    def on_fetch_effects(self, source: Address, message: FetchEffects) -> None:
        """Send a chunk of as many effects as fit one; of the first one, if that is larger."""
        log, stored = self.state.log, self.state.effects.stored
        if not (log.start < message.first <= message.last and log.matches(message.last, message.hash)):
            return self.group.ignore("unknown_effects")
        is_member_in_view = source < self.group.n and self.group.accepting  # a view change may have no other source
        if is_member_in_view and self.withholds_from_applier(message.last):
            return self.group.ignore("outvoted")
        key = message.first, message.hash
        if key not in self._encoded:
            last = max(message.first, stored.last_within(message.first, message.last, self._chunk_bytes))
            encoded = encode(self.between(message.first, last))
            self._encoded[key] = encoded, crc32(encoded)
            self.port.set_timer("encoded_effects", _KEPT_NS)
        encoded, checksum = self._encoded[key]
        offset = message.offset if message.checksum == checksum and message.offset < len(encoded) else 0
        data = encoded[offset : offset + self._chunk_bytes]
        if offset + len(data) == len(encoded):
            del self._encoded[key]
        return self.port.send(source, EffectsChunk(self.group.cluster_id, *key, offset, len(encoded), checksum, data))

    def _on_chunk(self, source: Address, message: EffectsChunk) -> None:
        for receive in self.receivers:
            receive(source, message)
