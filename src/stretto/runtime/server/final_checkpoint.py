"""The checkpoint that a replica writes at an orderly stop, so that its next start replays no committed call.

The log is durable before this begins, and is removed only when the checkpoint is. So a failure, a signal or a kill loses nothing.
"""

from __future__ import annotations

from collections import deque
from pathlib import Path

from stretto.core.node import CheckpointingReplica, Node
from stretto.runtime.datadir.disk import Disk
from stretto.runtime.server.lifecycle import ended_by_signals, logger, report
from stretto.runtime.server.sd_notify import extend_timeout
from stretto.storage.files import NoSpace, StorageFailure

_WRITING = "writes its final checkpoint"

TIMEOUT_S = 600
"""How long systemd and `stretto cluster down` wait for the checkpoint before they kill the replica, in seconds."""


async def write_final_checkpoint(node: Node, disk: Disk) -> None:
    """Replace the log of a node whose host is closed. Raises StorageFailure if the disk fails, unless it is only full."""
    if not isinstance(node, CheckpointingReplica) or node.standing is None:
        return None
    if disk.is_short_of_space:  # the checkpoint may be larger than the log, and the next start needs space for a copy
        return _warn("the disk is full")
    report(_WRITING, {"position": node.state.committed})
    extend_timeout(TIMEOUT_S)
    try:
        with ended_by_signals(lambda number: None) as signals:  # a thread cannot be interrupted
            await disk.finish_compactions()
        if signals:
            raise KeyboardInterrupt
        with ended_by_signals(_interrupt):
            disk.replace(node.final_records())
    except KeyboardInterrupt:
        _warn("interrupted by a signal")
    except NoSpace:
        _warn("the disk is full")
    except StorageFailure:
        raise
    except Exception as error:  # no memory or thread, or a state machine that cannot take a snapshot
        _warn(repr(error))
    return None


def is_being_written(log: Path) -> bool:
    """Whether the last line of a replica's log announces its final checkpoint. That tells a slow stop from a hung process."""
    try:
        with log.open("rb") as lines:
            return any(_WRITING.encode() in line for line in deque(lines, maxlen=1))
    except OSError:
        return False


def _interrupt(number: int) -> None:
    raise KeyboardInterrupt


def _warn(reason: str) -> None:
    advice = "the data is intact; the next start replays the log, so keep the service and its libraries unchanged until then"
    logger.warning("no final checkpoint", extra={"details": {"reason": reason, "advice": advice}})
