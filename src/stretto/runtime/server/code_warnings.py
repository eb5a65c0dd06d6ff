"""The warnings about a user's service at a replica's start."""

from __future__ import annotations

from stretto.core.node import Node
from stretto.core.user_code import EditableReplica, user_code_of
from stretto.runtime.datadir.disk import Disk
from stretto.runtime.server.lifecycle import logger


def warn_of_code(node: Node, disk: Disk | None) -> None:
    """Log the code's risks. If edited code has replayed calls, keep the old files; so the node must not have been started yet."""
    if not isinstance(node, EditableReplica) or (code := user_code_of(node.state.machine)) is None:
        return
    for text in code.clock_warnings():
        logger.warning("nondeterministic service", extra={"details": {"reason": text}})
    if kinds := code.unknown_types():
        reason = "an edit of the records or enums inside these types can lose data unnoticed; use the types of docs/reference/types.md"
        logger.warning("unknown types are stored", extra={"details": {"types": kinds, "reason": reason}})
    if reason := node.edit_check.container_warning():
        logger.warning("containers were added", extra={"details": {"reason": reason}})
    if fields := node.edit_check.unsafe_fields():
        reason = "below cluster version 4, old records may differ between replicas, or fail in queries; run: stretto upgrade --cluster"
        logger.warning("fields were added", extra={"details": {"fields": fields, "reason": reason}})
    if disk is None or not (methods := node.edit_check.edited_methods()):
        return
    change = node.edit_check.change()
    if node.edit_check.was_stopped_cleanly:  # as in each rolling restart under load, whichever method was edited
        reason = f"these calls were in flight at the last stop; if {change} runs them differently, their data may differ between replicas"
    else:
        disk.before_edit.keep(methods, change)
        reason = disk.before_edit.warning()
    logger.warning("edited code replayed calls", extra={"details": {"methods": methods, "reason": reason}})
