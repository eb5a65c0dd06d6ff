"""Chooses the replica and log position that `stretto backup make` copies, so that the backup includes every acknowledged call."""

import time
from collections.abc import Callable
from typing import TypeAlias

from stretto.core.errors import ClusterUnavailable, StrettoError
lazy from stretto.core.config import ClusterConfig
lazy from stretto.core.membership import HostPort
lazy from stretto.runtime.admin.discovery import majority_cluster_id
lazy from stretto.runtime.admin.member_status import MemberStatus
lazy from stretto.runtime.admin.metrics import fetch_status, require_admin, status_or_silent

_Statuses: TypeAlias = "dict[int, MemberStatus]"
"""The status of some replicas, by index."""

_PAUSE_SECONDS = 0.02
"""The interval at which the replicas' commit positions are polled, in seconds."""
_TIMEOUT_SECONDS = 30.0
"""The longest wait for a replica that has committed enough, in seconds."""


class _MembersChanged(ClusterUnavailable):
    """The replicas that were asked are not the members any more."""


def choose_source(load: Callable[[], ClusterConfig], observer: HostPort | None) -> tuple[ClusterConfig, int, int, bytes]:
    """The current configuration, followed by the result of `_wait_until_committed`. Raises StrettoError."""
    config = load()
    require_admin(config, "copy the state")
    try:
        return config, *_wait_until_committed(config, observer)
    except _MembersChanged:
        config = load()
        return config, *_wait_until_committed(config, observer)


def _wait_until_committed(config: ClusterConfig, observer: HostPort | None) -> tuple[int, int, bytes]:
    """Wait until an executor, preferably a follower, has committed all current entries. Returns its index, position and cluster ID.

    An `observer` must have caught up too. Only the latest epoch counts: replicas that have missed the end of an earlier one know
    nothing of the calls since.
    """
    target: int | None = None
    epoch = config.epoch_number
    problem = "no majority of the replicas commits calls; see stretto status. To copy what is left: stretto backup rescue"
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        known = _of_these_members(config, _in_service(config))
        if (latest := max((status.epoch for status in known.values()), default=0)) > epoch:
            epoch, target = latest, None
        known = _most_advanced(config, {index: status for index, status in known.items() if status.epoch == epoch})
        if target is None and len(known) > config.n // 2:
            target = max(map(_last_position, known.values()))
        if target == 0:
            raise StrettoError("the cluster has executed nothing yet, so there is nothing to copy")
        # Uncommitted entries may be rolled back, so that no log reaches the target. Then all logs end at one committed position.
        ends = {position for status in known.values() for position in (status.committed, _last_position(status))}
        is_quiet = len(known) > config.n // 2 and len(ends) == 1
        for index, status in sorted(known.items(), key=lambda item: item[0] == item[1].leader):
            is_outvoted = status.different_data is not None and status.different_data.is_outvoted
            if target is not None and (status.committed >= target or is_quiet) and not is_outvoted and not status.is_applier:
                if observer is None:
                    return index, status.committed, bytes.fromhex(status.life)
                observed = fetch_status(config.observed_at(observer), 0)
                if observed.life not in ("", status.life):
                    raise StrettoError("the observer has a different cluster ID than the members; restart it, or leave out --from")
                if observed.committed >= status.committed:
                    return 0, observed.committed, bytes.fromhex(status.life)
                problem = f"the observer stays at position {observed.committed:,}, behind the members; leave out --from"
        time.sleep(_PAUSE_SECONDS)
    raise ClusterUnavailable(problem)


def confirm_observer(observed: ClusterConfig, began_s: float) -> None:
    """Wait until the members have confirmed the outcomes of an observer that was copied from `began_s` on. Raises StrettoError."""
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    while (now_s := time.monotonic()) < deadline:
        status = status_or_silent(observed, 0)
        if status.has_replied and status.uptime_s < now_s - began_s:  # the process that was copied has exited
            break
        if status.in_service:
            return
        time.sleep(_PAUSE_SECONDS)
    raise ClusterUnavailable("the observer's data may differ from the members', so nothing was written; see its log, or leave out --from")


def _last_position(status: MemberStatus) -> int:
    """An upper bound for the end of a replica's log. A busy one may have rolled back acknowledged entries, and be about to redo them."""
    return max(status.last_position, status.rolled_back_from if status.busy else 0)


def _in_service(config: ClusterConfig) -> _Statuses:
    """The statuses of the replicas that are in service with the majority's cluster ID."""
    known = {index: status for index in range(config.n) if (status := status_or_silent(config, index)).in_service}
    cluster_id = majority_cluster_id(config, known.values())
    return {index: status for index, status in known.items() if status.life == cluster_id}


def _of_these_members(config: ClusterConfig, known: _Statuses) -> _Statuses:
    """The replicas that know of no later members. Raises _MembersChanged if a majority would need the others.

    A replica counts only under its own index: a stale DNS record of another replica may lead to it too.
    """
    epoch = config.epoch_number
    named = {index: members for index, status in known.items() if (members := status.membership) is not None}
    later = {index for index, members in named.items() if members.epoch > epoch and members.replicas != config.places}
    if later and len(known) - len(later) <= config.n // 2:
        raise _MembersChanged("the members have changed meanwhile; try again")
    later |= {index for index, status in known.items() if status.is_ending}
    return {index: status for index, status in known.items() if index not in later and status.address in (None, index)}


def _most_advanced(config: ClusterConfig, known: _Statuses) -> _Statuses:
    """The most advanced majority of these replicas of one epoch, or all that count if they are fewer.

    Every majority has each call that has returned, and a replica that is cut off may have entries that are never committed. A member that
    lacks the state with which its epoch began is in no majority.
    """
    began = max((status.membership.position for status in known.values() if status.membership is not None), default=0)
    counting = [
        (index, status)
        for index, status in known.items()
        if status.committed >= began and not status.precedes_epoch(status.committed) and not _is_superseded(index, known)
    ]
    counting.sort(key=lambda item: (item[1].is_normal, item[1].view, item[1].committed), reverse=True)
    return dict(counting[: config.n // 2 + 1])


def _is_superseded(index: int, known: _Statuses) -> bool:
    """Whether a replica of its epoch knows a later incarnation of this one. A machine that hung and was replaced may wake and run on."""
    incarnations = {other: status.incarnations[index] for other, status in known.items() if index < len(status.incarnations)}
    return index in incarnations and max(incarnations.values()) > incarnations[index]
