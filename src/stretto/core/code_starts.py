"""The start rules for code: whether a replica may go on with the installed files, and when it sets its data aside.

Any replica's code may become the active one, without another command: the others need only restart or fail. So each start with other code
is judged, and a refusal halts a rollout while the old code serves. The replica's own disk may be stale, and after a stop of all no peer
runs. So the start asks both, and takes the later description. If it has still missed a switch, the judge runs again when it learns of that.

These pure functions decide for every host. So the simulator checks the rules that are deployed.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from stretto.core.code_names import checksum_of
from stretto.core.user_code import EditableReplica, UserCode


class Peer(Protocol):
    """What another member reports; see `stretto.runtime.admin.member_status.MemberStatus`. One that is down reports empty values."""

    @property
    def is_normal(self) -> bool: ...
    @property
    def committed(self) -> int: ...
    @property
    def own_code(self) -> str: ...
    @property
    def active_code(self) -> str: ...
    @property
    def accepted(self) -> Sequence[str]: ...


class StoredCode(NamedTuple):
    """The active code, as far as a replica's records know it; see `stretto.replication.edits.stored_code`."""

    name: str = ""
    description: bytes = b""
    committed: int = 0
    """The last position that they know to be committed."""
    at_checkpoint: str = ""
    """The name that was active at their checkpoint."""
    converting: str = ""
    """The other code whose conversion follows that checkpoint, if any. `name` is then the one before it."""


def objection_to_start[P: Peer](
    code: UserCode, stored: StoredCode, peers: Sequence[P], description_at: Callable[[P], bytes | None], *, durable: bool
) -> str:
    """Why a replica or an observer must not start with this code; else empty. Also sets the code's consents, and `replaces`.

    `peers`: all other members. `description_at`: asks one for the description of its active code; None if it is too busy to say.
    """
    code.accepted = code.accepted.union(*(peer.accepted for peer in peers if checksum_of(peer.own_code) == code.checksum))
    code.replaces = active = _newest_name(stored, peers)
    if not active:
        return ""
    if code.is_active:  # its consent named an earlier code, and matters until a checkpoint has the new types
        has_own_types = checksum_of(stored.at_checkpoint) == code.checksum
        code.accepts_loss = code.checksum in code.accepted if has_own_types else bool(code.accepted)
        return ""
    code.accepts_loss = checksum_of(active) in code.accepted
    if active == stored.name and all(peer.committed <= stored.committed for peer in peers):
        return code.objection_to(active, stored.description, durable=durable)
    for peer in sorted(peers, key=_recency, reverse=True):  # even under one name, the version may have risen
        if peer.active_code == active and (description := description_at(peer)) is not None:
            return code.objection_to(active, description, durable=durable)
    return code.objection_to(active, stored.description, durable=durable) if active == stored.name else ""


def _newest_name(stored: StoredCode, peers: Sequence[Peer]) -> str:
    """A serving majority prevails over any disk, which may be from before a restore."""
    newest = max((peer for peer in peers if peer.active_code), key=_recency, default=None)
    if newest is None or (stored.name and stored.committed >= newest.committed and not majority_serves(newest.active_code, peers)):
        return stored.name
    return newest.active_code


def _recency(peer: Peer) -> tuple[bool, int]:
    return peer.is_normal, peer.committed


def majority_serves(active: str, peers: Sequence[Peer]) -> bool:
    """Whether f+1 peers serve while this name is active. One of them has each acknowledged call."""
    return bool(active) and sum(peer.is_normal and peer.active_code == active for peer in peers) > (len(peers) + 1) // 2


def is_verdict_final(active: str, peers: Sequence[Peer]) -> bool:
    """Whether a refusal in place of this name needs an operator.

    After a power cut, the disk may be stale, and the peer that knows of a switch or a consent may start later.
    """
    return majority_serves(active, peers) or all(peer.is_normal for peer in peers)


def may_set_aside(code: UserCode, stored: StoredCode, peers: Sequence[Peer]) -> bool:
    """Whether a replica that has refused its data recovers from its peers instead.

    A replica that has missed a switch may have data that only an earlier code can open. Data of the active code itself stays, since a
    refusal of that shows a fault which a repair would hide.
    """
    is_of_other_code = bool(stored.converting) or stored.name != code.name_under(stored.name)
    names = {peer.active_code for peer in peers}
    return is_of_other_code and any(name == code.name_under(name) and majority_serves(name, peers) for name in names)


def methods_without_effects(node: EditableReplica) -> list[str]:
    """The methods whose calls other code has executed at this start, if no stored write digest confirms what they have stored.

    The log of release 0.9 has no effects. After its orderly stop, a majority has committed the calls that remain, and its data prevails.
    """
    return [] if node.edit_check.was_stopped_cleanly else node.edit_check.edited_methods()
