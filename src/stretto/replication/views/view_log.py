"""The effects of the log with which a view starts, and the mark that follows a restart.

Restarted replicas may have other code. Two things could then give one position two effects:

1. A replica lacks an answered call, and executes it. So votes and the StartView offer their effects, and nobody enters the view before it
   has those; see `stretto.replication.recovery.effect_transfer`. The leader takes them from a vote of the latest view.
2. A replica that has not voted has executed further calls with the old code. Their clients repeat them, and the new code executes them in
   the same order. The late replica then finds its hashes in the group's log, and keeps its own effects. So the first view after a restart
   has a *mark*: an empty entry after the longest prefix that a voter has. No later entry can have completed, and all later hashes are new.

A configuration must stay the last entry, since it may be committed. A view whose merged log ends with one serves no call, and the next view
brings the mark. A cluster that awaits its first configuration needs none.

An applier fetches the effects of all entries that it lacks. If one has none, as a conversion, the applier stays outside the view. Once that
log is committed, the StartView leaves it out, and the applier fetches it as committed entries, or as a checkpoint.
"""

from collections.abc import Callable, Sequence
from typing import Any

from msgspec.structs import replace

from stretto.core.node import Address
from stretto.replication.messages import OPEN_SESSION, VIEW_MARK, EffectsChunk, GetStartView, Offer, Request, StartView
from stretto.replication.part import Part, Shared
from stretto.replication.recovery.effect_transfer import EffectTransfer, OfferedEffects
from stretto.replication.rsm.active_code import EffectsByHash
from stretto.replication.rto import Backoff

_MAX_DOUBLINGS = 5
"""The number of times that the wait for a chunk doubles."""


class ViewLog(Part):
    """The part of a replica that offers and fetches the effects for a view change. `on_progress` is called after each fetched chunk."""

    def __init__(self, shared: Shared, effects: EffectTransfer, on_progress: Callable[[], None]) -> None:
        super().__init__(shared)
        self.source: Address = self.group.index
        """The replica from which we fetch."""
        self._offered = OfferedEffects()
        self._is_answering = False  # whether `source` has sent a chunk since the timer last fired
        self._is_refused = False  # whether we wait for the commit of a log that we cannot append
        self._has_restarted = False
        self._mark_last = 0  # the last position of the log with which our last view has started, if that has a mark
        self._effects = effects
        self._on_progress = on_progress
        self._backoff = Backoff(shared.config.timeouts.ns("retransmit"), _MAX_DOUBLINGS)
        effects.receivers.append(self._on_chunk)
        self.timers = {"view_effects": self._on_timer}

    # The mark

    def note_restart(self) -> None:
        """This process goes on from the log of an earlier one."""
        self._has_restarted = self.state.keeps_effects and bool(self.group.peers)

    @property
    def needs_mark(self) -> bool:
        """Whether we have restarted, and no mark is committed since. An uncommitted one may be dropped with its view."""
        return self._has_restarted and not (self._mark_last and self.state.committed_in_view >= self._mark_last)

    def new_mark(self) -> Request:
        """The mark for the view that we start."""
        return Request(self.group.index, VIEW_MARK, self.group.view, 0, 0, ())

    def take_over(self, former: ViewLog) -> None:
        self._has_restarted = former.needs_mark and bool(self.group.peers)

    # Offering

    def offer(self, base: int, last: int) -> Offer | None:
        """The offer for our entries after `base`, up to `last`; None if we keep no effects, or withhold them."""
        if not self.state.keeps_effects or self._effects.is_withheld():
            return None
        return self._effects.offer(base + 1, max(base, min(last, self.state.effects.stored.offered_until)))

    def offered_bytes(self, base: int) -> int:
        """The size of the effects that an offer for the entries after `base` stands for."""
        stored = self.state.effects.stored
        first = max(base, self.state.log.start)
        return stored.size_at(max(first, stored.offered_until)) - stored.size_at(first)

    def with_offer(self, start_view: StartView, last: int, last_hash: bytes) -> StartView:
        """The StartView of our view, as we send it. `last`, `last_hash`: the end of our log when we entered.

        Compacted entries have lost their effects. They are committed, so the message leaves them out, and its receiver fetches them.
        The same holds for committed entries that only the active code could append.
        """
        log, base = self.state.log, start_view.commit_base
        if not self.state.keeps_effects or not start_view.entries:
            return start_view
        if base < log.start:
            start, summary = (log.start, log.hash_at(log.start)) if log.start < last else (last, last_hash)
            start_view = replace(start_view, commit_base=start, commit_base_hash=summary, entries=start_view.entries[start - base :])
            base = start
        if start_view.entries and last <= self.state.committed and self._needs_active_code(base, start_view.entries):
            return replace(start_view, commit_base=last, commit_base_hash=last_hash, entries=())
        offer = self.offer(base, base + len(start_view.entries)) if start_view.entries else None
        return start_view if offer is None or offer.last == base else replace(start_view, offer=offer)

    def _needs_active_code(self, base: int, entries: Sequence[Request]) -> bool:
        """Whether one of our entries after `base` is a configuration or a call without an effect. An epoch's last log is always sent."""
        if not self.state.configuration.code or self.group.successor is not None:
            return False
        effects = zip(entries, self._effects.between(base + 1, base + len(entries)), strict=True)
        return any(effect is None and entry.operations and entry.session != OPEN_SESSION for entry, effect in effects)

    # Fetching

    @property
    def is_fetching(self) -> bool:
        """Whether an offered effect is still missing."""
        return self._offered.request is not None

    def awaits(self, source: Address, base: int, base_hash: bytes, entries: Sequence[Request], offer: Offer) -> bool:
        """Take a peer's offer for the entries after `base`. Returns whether we must fetch effects first, and begins with that."""
        if self.is_fetching and self._is_answering:  # each peer repeats the StartView, and may have other bytes
            return True
        self._offered.expect(base, base_hash, entries, offer, self.state.is_committed_as)
        self.source, self._is_answering = source, True
        self._ask()
        return self.is_fetching

    def is_ready_for(self, source: Address, start_view: StartView) -> bool:
        """Whether we can adopt a view's log now. If not, fetch the effects that we need, or else ask again until the log is committed."""
        base, entries, offer = start_view.commit_base, start_view.entries, start_view.offer
        if not self.state.can_adopt(base, entries, {}):
            offer = Offer(base + len(entries), () if offer is None else offer.effects)
        self._is_refused = False
        if offer is not None and self.awaits(source, base, start_view.commit_base_hash, entries, offer):
            return False
        self._is_refused = not self.can_adopt(base, entries)
        if self._is_refused:
            self._ask()
        return not self._is_refused

    def can_adopt(self, base: int, entries: Sequence[Request]) -> bool:
        """Whether we have the code or the effect for each of these entries after `base`."""
        has_our_code = self.group.is_leader or self.shared.codes.get(self.group.leader) == self.state.own_code
        return self.state.can_adopt(base, entries, self._offered.held, has_our_code=has_our_code)

    def _ask(self) -> None:
        if self._is_refused:
            return self.port.set_timer("view_effects", self._backoff.after(self.group.view))
        if (request := self._offered.request) is None:
            return self.port.cancel_timer("view_effects")
        self.port.send(self.source, request)
        return self.port.set_timer("view_effects", self._backoff.after((request.first, request.offset)))

    def _on_chunk(self, source: Address, message: EffectsChunk) -> None:
        if self._offered.add(message):
            self._is_answering = True
            self._ask()
            self._on_progress()

    def _on_timer(self) -> None:
        """The source may have failed, or compacted the entry. Then another StartView helps, if the view has started."""
        self._is_answering = False
        self._ask()
        if not self.group.is_leader:
            self.group.send_to_peers(GetStartView(self.group.incarnations, self.group.view))

    def leave_view(self) -> None:
        """See `Part`. The next view probably needs the same effects, so what has arrived stays."""
        self._offered.pause()
        self._is_refused = False
        self.port.cancel_timer("view_effects")

    def take_effects(self, start_view: StartView) -> EffectsByHash:
        """We adopt the log of this view now: return the effects that peers have offered."""
        self._has_restarted = self.needs_mark
        has_mark = any(entry.session == VIEW_MARK for entry in start_view.entries)
        self._mark_last = start_view.commit_base + len(start_view.entries) if has_mark else 0
        self._is_refused = False
        self.port.cancel_timer("view_effects")
        return self._offered.take()

    def snapshot(self) -> Any:
        fetching = self.is_fetching and [self.source, self._is_answering]
        return [self.needs_mark, self._mark_last, self._offered.snapshot(), fetching, self._is_refused]
