"""The start rules for code: whether a replica may go on from its data with the installed files, and when it sets that data aside.

Hosts supply what the peers report, and these pure functions decide. So the simulator checks the rules that are deployed. The reasons are
in `stretto.runtime.server.code_warnings` and `stretto.runtime.server.deployed_code`.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from stretto.core.deployment import Deployment, number_of
from stretto.core.user_code import DeployableReplica, EditableReplica


class Peer(Protocol):
    """What another member reports; see `stretto.runtime.admin.member_status.MemberStatus`. One that is down reports empty values."""

    @property
    def status(self) -> str | None: ...
    @property
    def has_state(self) -> bool: ...
    @property
    def fingerprint(self) -> str: ...
    @property
    def deployment(self) -> int: ...
    @property
    def deployed_fingerprint(self) -> str: ...
    @property
    def has_upgrade_failed(self) -> bool: ...


type AskPeers = Callable[[], Sequence[Peer]]
"""Asks all other members. That may take seconds, so the rules call it only if they must."""


def replacing_deployment(node: DeployableReplica, ask: AskPeers) -> Deployment | None:
    """The deployment that has replaced this replica's code, if it must not start for that.

    All replicas may go back together. But even one peer with the new code could form a majority with this one, and each would run the
    calls with its own code. That cannot happen if its `upgrade` has failed.

    A late replica may have missed several deployments, and only the last one is recorded. So any code but the deployed one counts as old.
    """
    handover, fingerprint = node.handover, node.edit_check.fingerprint
    deployment = node.deployment if handover is None else handover.deployment
    is_late = handover is not None and handover.is_late
    if deployment is None or not (fingerprint != deployment.new if is_late else deployment.replaces(fingerprint)):
        return None
    peers = ask()
    past = [peer for peer in peers if peer.deployment >= deployment.number]
    if is_late:  # some code has gone on after the entry
        may_start = sum(peer.fingerprint == fingerprint for peer in past) >= _f(peers)
    else:
        may_start = all(peer.fingerprint != deployment.new or peer.has_upgrade_failed for peer in past)
    return None if may_start else deployment


def methods_without_effects(node: EditableReplica) -> list[str]:
    """The methods whose calls other code has executed at this start, if no stored write digest confirms what they have stored.

    The log of release 0.9 has no effects. After its orderly stop, a majority has committed the calls that remain, and its data prevails.
    """
    return [] if node.edit_check.was_stopped_cleanly else node.edit_check.edited_methods()


def deployment_run_in(node: DeployableReplica) -> int:
    """The number of the last deployment after which this code has run on the replica's data; 0 if other code has written that."""
    return 0 if node.edit_check.change() else number_of(node.deployment)


def majority_serves(fingerprint: str, after: int, peers: Sequence[Peer]) -> bool:
    """Whether f+1 peers serve with this code, by a later deployment than number `after`. One of them has each acknowledged call."""
    serving = [peer for peer in peers if peer.status == "normal" and peer.deployment > after]
    return sum(peer.fingerprint == peer.deployed_fingerprint == fingerprint for peer in serving) > _f(peers)


def _f(peers: Sequence[Peer]) -> int:
    return (len(peers) + 1) // 2
