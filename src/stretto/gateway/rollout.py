"""Whether the replicas run the release with which a gateway has started.

An orchestrator replaces gateways and replicas at the same time, and the replicas switch to their new code last. Until then they refuse a
call with a new field, which a new gateway would fill in by its default. So a gateway that is given a label is not ready before that label
is active, and the old gateways serve on.
"""

from stretto.core.code_names import label_of
from stretto.core.config import ClusterConfig
from stretto.runtime.admin.status import ask_present_members, statuses_of


def is_rolled_out(config: ClusterConfig, label: str) -> bool:
    """Whether a replica serves with this label active, or without any active code, as for a built-in service. This may block a second."""
    config, members = ask_present_members(config)
    serving = [status for status in statuses_of(members[: config.n]) if status.is_normal]
    return any(not status.active_code or label_of(status.active_code) == label for status in serving)
