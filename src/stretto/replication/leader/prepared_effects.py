"""The effects of the entries in a Prepare, which an applier needs before it can acknowledge them.

    leader ---Prepare(entries, the effects that fit)---> applier ---FetchEffects---> leader        until none is missing

The majority may need that acknowledgement, so no effect may be too large for it, and the applier cannot wait for the commit. The leader
adds effects only for the followers that it knows as appliers. Any other fetches all of them.
"""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from stretto.core.node import Address
from stretto.replication.messages import EffectsChunk, Offer, Prepare
from stretto.replication.part import Shared
from stretto.replication.recovery.effect_transfer import EffectTransfer, OfferedEffects
from stretto.replication.rsm.active_code import EffectsByHash


class PreparedEffects:
    """An applier's bookkeeping within one view. `on_complete` is called with the leader and its Prepare, once all effects have come."""

    def __init__(self, shared: Shared, transfer: EffectTransfer, on_complete: Callable[[Address, Prepare], None]) -> None:
        self.is_stalled = False
        """Whether a Prepare has waited in vain: the leader withholds an effect, or has none."""
        self._waiting: Prepare | None = None
        self._is_answered = False  # whether a chunk has come since the last `is_arriving`
        self._offered = OfferedEffects()
        self._shared = shared
        self._on_complete = on_complete
        transfer.receivers.append(self._on_chunk)

    def take(self, message: Prepare, matched: int) -> EffectsByHash | None:
        """The effects of the entries after position `matched`. None if any is missing; then the leader is asked for it."""
        state, base = self._shared.state, message.first - 1
        offer = replace(message.offer or Offer(0, ()), last=base + len(message.entries))
        self._offered.expect(base, message.previous_hash, message.entries, offer, state.is_committed_as)
        self._waiting = message
        if (request := self._offered.request) is not None:
            self._shared.port.send(self._shared.group.leader, request)
            return None
        offered = self._offered.take()
        if not state.can_adopt(matched, message.entries[matched - base :], offered):
            return None
        self._waiting, self.is_stalled = None, False
        return offered

    def _on_chunk(self, source: Address, message: EffectsChunk) -> None:
        if self._waiting is None or not self._shared.group.accepting or not self._offered.add(message):
            return
        self._is_answered, self.is_stalled = True, False
        if (request := self._offered.request) is not None:
            self._shared.port.send(source, request)
        else:
            self._on_complete(source, self._waiting)

    def is_arriving(self) -> bool:
        """After a timeout, whether missing effects have been coming since the last one."""
        is_arriving, self._is_answered = self._is_answered and self._offered.request is not None, False
        self.is_stalled = self._waiting is not None and not is_arriving
        return is_arriving

    def clear(self) -> None:
        """Wait for no Prepare any more."""
        self._waiting, self._is_answered, self.is_stalled = None, False, False
        self._offered.take()

    def snapshot(self) -> Any:
        return [self._waiting, self._is_answered, self.is_stalled, self._offered.snapshot()]
