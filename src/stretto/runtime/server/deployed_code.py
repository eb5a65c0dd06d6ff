"""The host's part in a deployment, besides the restart: what it tells the command, and the start of a replica that has missed the entry.

Such a replica must not serve with the old files, so it exits. The new files may refuse its log, which the old code has executed. Once f+1
peers serve with them, one of those has each acknowledged call, so it sets its data aside and recovers.
"""

import time
from functools import partial

from stretto.core.code_starts import deployment_run_in, majority_serves, replacing_deployment
from stretto.core.config import ClusterConfig
from stretto.core.deployment import Handover
from stretto.core.errors import ConfigurationError, StrettoError
from stretto.core.membership import HostPort
from stretto.core.node import Node
from stretto.core.user_code import DeployableReplica, user_code_of
from stretto.runtime.admin.deployment import Inspection, ProbeResult, fixed_settings
from stretto.runtime.admin.member_status import MemberStatus
from stretto.runtime.admin.metrics import status_or_silent
from stretto.runtime.admin.status import ask_present_members
from stretto.runtime.host.node_host import NodeHost
from stretto.runtime.server.code_warnings import objection_to_edit
from stretto.runtime.server.restart import OwnProcess

_PEERS_RESTART_S = 30.0
"""How long a replica that has restarted for a deployment waits for its peers to do so, before it gives up a repair. In seconds."""
_POLL_S = 0.2


class DataRefused(StrettoError):
    """A start has refused to go on from its intact data with the present code.

    `has_run_in`: see `stretto.core.code_starts.deployment_run_in`.
    """

    has_run_in = 0


class CheckpointRefused(ConfigurationError, DataRefused):
    """The present code cannot load the checkpoint, or would lose some of it."""


def inspect(host: NodeHost, process: OwnProcess | None, nonce: bytes) -> Inspection | None:
    """Answer the command. None for a node that runs no user's service."""
    node = host.node
    if not isinstance(node, DeployableReplica) or (code := user_code_of(machine := node.state.machine)) is None:
        return None
    return Inspection(
        size_bytes=getattr(machine, "estimate_size", int)(),
        spare_bytes=host.memory.spare_bytes,
        max_checkpoint_bytes=0 if host.disk is None else host.disk.max_final_bytes(),
        can_restart=process is not None,
        probe=_judged(process.probe(nonce), host.config) if process is not None and nonce else None,
        reads_caller=getattr(machine, "reads_caller", False),
        unnamed_sessions=getattr(node.state, "count_unnamed_sessions", int)(),
        is_limit_virtual=host.memory.is_virtual,
        description=code.describe(getattr(machine, "version", 1)),
    )


def _judged(probe: ProbeResult | None, running: ClusterConfig) -> ProbeResult | None:
    """The restart reads the configuration file again, so an edit of that can keep the replica down too."""
    if probe is not None and not probe.error:
        for key, value in fixed_settings(running).items():
            if probe.settings[key] != value:
                return ProbeResult(error=f"its configuration now has {key} = {probe.settings[key]} instead of {value}; undo that edit")
        if probe.cluster_digest != running.cluster_digest():
            return ProbeResult(error="its configuration now has another number of replicas or sequencers; undo that edit")
    return probe


def refusal_of_start(host: NodeHost, node: Node, index: int) -> DataRefused | None:
    """Stop replica `index`, which has just replayed its log, if it must not start with this code. Returns the error if its log is why."""
    if not isinstance(node, DeployableReplica):
        return None
    reason = node.replay_objection
    if not host.wire.stopped and (objection := _objection_to_old_code(node, host.config, index)):
        host.stop(objection)
    if not host.wire.stopped and (reason := objection_to_edit(node, host.config)):
        host.stop(reason)
    if not reason:
        return None
    error = DataRefused(reason)
    error.has_run_in = deployment_run_in(node)
    return error


def _objection_to_old_code(node: DeployableReplica, config: ClusterConfig, index: int) -> str:
    """Why the code that a deployment has replaced must not start here; else empty. All replicas may go back to it together."""
    fingerprint = node.edit_check.fingerprint
    if (deployment := replacing_deployment(node, partial(_peers, config, config.places[index]))) is None:
        return ""
    which = "the previous" if deployment.replaces(fingerprint) else "other"
    return (
        f"the cluster has deployed code {deployment.new}, but the files here are {which} ones ({fingerprint}); install the files that"
        " the other replicas run, and start again. To go back, install the previous files on all machines and run `stretto deploy`; if the"
        " cluster does not serve, stop all replicas instead, and then start them"
    )


def has_missed_deployment(error: DataRefused, config: ClusterConfig, place: HostPort, fingerprint: str, handover: Handover | None) -> bool:
    """Whether f+1 peers serve with this code, by a deployment that the refused data lacks.

    A replica that has restarted without its final checkpoint waits for them. With that checkpoint, they would all refuse the same data.
    """
    deadline = time.monotonic() + (_PEERS_RESTART_S if handover is not None and handover.written is None else 0)
    while True:
        config, _ = ask_present_members(config)  # they may have changed too while this replica was down
        if majority_serves(fingerprint, error.has_run_in, _peers(config, place)):
            return True
        if config.n == 1 or time.monotonic() >= deadline:
            return False
        time.sleep(_POLL_S)


def _peers(config: ClusterConfig, own: HostPort) -> list[MemberStatus]:
    return [status_or_silent(config, peer) for peer, place in enumerate(config.places) if place != own]
