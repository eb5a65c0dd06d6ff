"""Fingerprints: a replica withholds its events while a majority runs other code.

Replicas compare results and data, but not events, and a subscriber takes each event from the first replica that sends it. So one replica
with a wrong edit would give subscribers values that the cluster has never stored. Waiting for a comparison would delay every event.

Instead, each CodeVersion names the fingerprint of its sender's code. A replica is *outvoted* while f+1 others have one fingerprint that
differs from its own. It then sends no events, and all replicas refer subscribers to one of the majority. A replica that has just started
also withholds its events, until the replies rule that out.

Only members that run may count. If one of three is down and the other two differ, each of those might think that it has the other's code,
and nobody would send events. So a member is *absent* once it has missed a few rounds in which a majority has reported. A replica that is
paused or cut off counts no rounds, so it stays outvoted.

Once the configuration names a code, no vote is needed: executors send events, and appliers refer subscribers to them.
"""

from collections import Counter
from typing import Any

from stretto.core.node import Address
from stretto.replication.part import Part, Shared
from stretto.replication.reads.events import Events

_ABSENT_ROUNDS = 3
"""The rounds of CodeVersion messages after which a silent member counts as absent. A round takes about a second."""


class Fingerprints(Part):
    """The part that tells `Events` which replicas may send. It does nothing for a built-in service, which has no fingerprint."""

    def __init__(self, shared: Shared, events: Events) -> None:
        super().__init__(shared)
        self._events = events
        self.own = "" if self.state.user_code is None else self.state.user_code.fingerprint
        self._reported: dict[Address, str] = {}
        """Each peer's last fingerprint. That of a release before 0.9 is empty, and outvotes nobody."""
        self._heard: set[Address] = set()
        """The peers that have reported in the present round."""
        self._missed = dict.fromkeys(self.group.peers, 0)
        """By peer, the rounds since its last report, up to `_ABSENT_ROUNDS`."""
        if self.own:
            self._decide()

    def note(self, member: Address, fingerprint: str) -> None:
        """Take the fingerprint of a CodeVersion. Our own message ends a round."""
        if not self.own:
            return
        if member != self.group.index:
            self._reported[member], self._missed[member] = fingerprint, 0
            self._heard.add(member)
        elif len(self._heard) >= self.group.quorums.f:
            for peer in self._missed.keys() - self._heard:
                self._missed[peer] = min(self._missed[peer] + 1, _ABSENT_ROUNDS)
            self._heard.clear()
        self._decide()

    def on_codes_changed(self) -> None:
        if self.own:
            self._decide()

    def _decide(self) -> None:
        if self.state.configuration.code:
            appliers = self.shared.appliers
            executors = tuple(sorted(self.shared.codes.keys() - appliers))
            self._events.set_senders(withholds=False, majority=executors, outvoted=tuple(sorted(appliers)) if executors else ())
            return
        running = [peer for peer, missed in self._missed.items() if missed < _ABSENT_ROUNDS]
        known = {peer: self._reported[peer] for peer in running if self._reported.get(peer)} | {self.group.index: self.own}
        votes, majority = Counter(known.values()), self.group.quorums.majority
        winner = next((fingerprint for fingerprint, count in votes.items() if count >= majority), None)
        others = max((count for fingerprint, count in votes.items() if fingerprint != self.own), default=0)
        unheard = sum(peer not in self._reported for peer in running)
        self._events.set_senders(
            withholds=others + unheard >= majority,
            majority=tuple(sorted(member for member, fingerprint in known.items() if fingerprint == winner)),
            outvoted=tuple(sorted(member for member, fingerprint in known.items() if winner not in (None, fingerprint))),
        )

    def snapshot(self) -> Any:
        return [sorted(self._reported.items()), sorted(self._heard), sorted(self._missed.items())]
