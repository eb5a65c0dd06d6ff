"""The signature check: a starting replica compares its code with that of its peers, before it takes part.

Replicas in service compare their signatures too; see `stretto.replication.reconfig.upgrade`. But by then a replica has fetched and logged
the calls that it missed, with the outcomes of its edited types. After it stops, neither the old nor the corrected code could replay them.

So the first request of a start, GetWritten or GetIncarnations, carries a checksum of the signature. A peer with another one adds its own to
the reply. The replica stops if f+1 peers serve with another signature. Peers that do not serve may be about to get the same edit.

The check ends once the cluster names its code: a replica with other code then executes no call.
"""

from collections.abc import Iterable, Sequence
from itertools import takewhile
from operator import eq
from zlib import crc32

from stretto.core.state_machine import VersionedMachine, encode
from stretto.replication.group import Status
from stretto.replication.messages import Signature
from stretto.replication.part import Shared

_NAME_CHARACTERS, _BEFORE_CHARACTERS, _AFTER_CHARACTERS = 40, 60, 100
"""How much is shown of a signature's line: its beginning, and what precedes and follows the first difference."""


class SignatureCheck:
    """Makes the fields for requests and replies, and judges the replies. Only a user's service is checked."""

    def __init__(self, shared: Shared) -> None:
        self._group, self._state = shared.group, shared.state
        machine = shared.state.machine
        self._machine = machine if shared.state.user_code is not None and isinstance(machine, VersionedMachine) else None

    def checksum(self) -> int:
        """The checksum of the active version and its signature, for a request; 0 asks for nothing."""
        version = self._state.configuration.version
        return 0 if self._machine is None else 1 + crc32(encode((version, self._machine.signature(version))))

    def reply_to(self, checksum: int) -> Signature | None:
        """Our signature, unless the request shows that the sender has the same."""
        if self._machine is None or self._state.configuration.code or checksum in (0, self.checksum()):
            return None
        version = self._state.configuration.version
        return Signature(version, self._machine.signature(version), is_serving=self._group.status is Status.NORMAL)

    def difference(self, theirs: Signature | None) -> str:
        """How our code differs from a peer's; empty if it does not, or if that peer's version will not be active here."""
        machine = self._machine
        if machine is None or theirs is None or not self._state.configuration.version <= theirs.version <= machine.code_version:
            return ""
        own = machine.signature(theirs.version)
        return "" if own == theirs.lines else describe_difference(theirs.version, own, theirs.lines)

    def objection(self, signatures: Iterable[Signature | None]) -> str:
        """Why this replica must stop, given one reply of each peer; else empty."""
        differences = [text for theirs in signatures if theirs is not None and theirs.is_serving and (text := self.difference(theirs))]
        return differences[0] if len(differences) >= self._group.quorums.majority else ""


def describe_difference(version: int, own: Sequence[str], theirs: Sequence[str]) -> str:
    """The error for two signatures of one version, with the first line that differs."""
    here, there = set(own) - set(theirs), set(theirs) - set(own)
    name = _name_in(min(here | there, default=""))
    lines = [next((line for line in sorted(side) if _name_in(line) == name), "nothing") for side in (here, there)]
    differs_at = sum(takewhile(bool, map(eq, *lines, strict=False)))
    ours, other = (_excerpt(line, differs_at) for line in lines)
    return (
        f"this replica's code differs from that of others, though it is the same version, {version}, of the service: it has"
        f" {ours}, where they have {other}. In a rolling restart, such a change needs a new `version`, and the unchanged old class as"
        " `previous`. Or start this replica with the old code, and use: stretto deploy"
    )


def _name_in(line: str) -> str:
    """The name of a line's method or container. The other lines, such as that of the service, have only their kind."""
    head = line.replace("(", ":").partition(":")[0]
    kind, _, name = head.partition(" ")
    return kind if head == line else name


def _excerpt(line: str, differs_at: int) -> str:
    start, end = differs_at - _BEFORE_CHARACTERS, max(differs_at, _NAME_CHARACTERS + _BEFORE_CHARACTERS) + _AFTER_CHARACTERS
    shown = f"{line[:_NAME_CHARACTERS]}...{line[start:end]}" if start > _NAME_CHARACTERS else line[:end]
    return shown if end >= len(line) else f"{shown}..."
