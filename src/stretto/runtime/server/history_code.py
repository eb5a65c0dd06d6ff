"""Tells the history which code runs, since that decides which of its snapshots can be folded.

A rewind in a folded snapshot replays the calls of earlier processes. Edited code may store other data for them, and the rewind must notice.

- A built-in service replays the logs of all releases alike.
- A user's service has a fingerprint and a write digest.
- A plain state machine has neither, so its snapshots are never folded.
"""

from stretto.core.cluster_version import Since
from stretto.core.config import ClusterConfig
from stretto.core.node import Node
from stretto.core.user_code import EditableReplica, code_name, user_code_of
from stretto.runtime.admin.member_status import decode_status
from stretto.runtime.datadir.history import History


def name_code(history: History, node: Node, config: ClusterConfig) -> None:
    """Call this once the node has started."""
    if not isinstance(node, EditableReplica):
        return
    if (code := user_code_of(node.state.machine)) is not None:
        status = decode_status(node.metrics())
        history.code = code_name(getattr(node.state, "own_code", "") or code.fingerprint, code.platform)  # a label stands for libraries
        history.folds_edits = status.cluster_version >= Since.FOLDED_EDITS
    elif config.service.startswith("stretto."):
        history.code, history.folds_edits = config.service, True
