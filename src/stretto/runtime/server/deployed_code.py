"""The refusal of a start that cannot go on from its intact data with the present code."""

from stretto.core.errors import ConfigurationError, StrettoError
from stretto.core.node import Node
from stretto.core.user_code import DeployableReplica
from stretto.runtime.host.node_host import NodeHost
from stretto.runtime.server.code_warnings import objection_to_edit


class DataRefused(StrettoError):
    """A start has refused to go on from its intact data with the present code."""


class CheckpointRefused(ConfigurationError, DataRefused):
    """The present code cannot load the checkpoint, or would lose some of it."""


def refusal_of_start(host: NodeHost, node: Node) -> DataRefused | None:
    """Stop a replica that has just replayed its log, if it must not start with this code. Returns the error if its log is why."""
    if not isinstance(node, DeployableReplica):
        return None
    reason = node.replay_objection
    if not host.wire.stopped and (reason := objection_to_edit(node, host.config)):
        host.stop(reason)
    return DataRefused(reason) if reason else None
