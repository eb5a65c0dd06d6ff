"""The checkpoint that a replica writes at an orderly stop, so that its next start replays no committed call.

The log is durable before this begins, and is removed only when the checkpoint is. So a failure, a signal or a kill loses nothing.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from pathlib import Path

import msgspec

from stretto.core.node import CheckpointingReplica, Node
from stretto.core.user_code import EditableReplica
from stretto.runtime.datadir.disk import Disk
from stretto.runtime.server.lifecycle import ended_by_signals, logger, report
from stretto.runtime.server.sd_notify import extend_timeout
from stretto.storage.files import NoSpace, StorageFailure

_WRITING = "writes its final checkpoint"
_NOT_WRITTEN = "no final checkpoint"
_CALLS_LEFT = "uncommitted calls remain in the log"
_LAST_LINES = 20
"""The number of lines at the end of a log that cover a stop."""

TIMEOUT_S = 600
"""How long systemd and `stretto cluster down` wait for the checkpoint before they kill the replica, in seconds."""


async def write_final_checkpoint(node: Node, disk: Disk) -> None:
    """Replace the log of a node whose host is closed. Raises StorageFailure if the disk fails, unless it is only full."""
    if not isinstance(node, CheckpointingReplica) or node.standing is None:
        return None
    if disk.is_short_of_space:  # the checkpoint may be larger than the log, and the next start needs space for a copy
        return _warn("the disk is full")
    if isinstance(node, EditableReplica) and (methods := node.edit_check.uncommitted_methods()):
        report(_CALLS_LEFT, {"methods": methods})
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


class _LogLine(msgspec.Struct):
    time_s: float
    event: str


def has_left_calls(log: Path, since_s: float) -> bool:
    """Whether a replica has stopped after this time, in seconds since 1970, with calls that its next start must replay."""
    with suppress(OSError), log.open("rb") as lines:
        for text in deque(lines, maxlen=_LAST_LINES):
            with suppress(msgspec.DecodeError, UnicodeDecodeError):  # the service may print too
                line = msgspec.json.decode(text, type=_LogLine)
                if line.time_s >= since_s and line.event in (_CALLS_LEFT, _NOT_WRITTEN):
                    return True
    return False


def _interrupt(number: int) -> None:
    raise KeyboardInterrupt


def _warn(reason: str) -> None:
    advice = "the data is intact; the next start replays the log, so keep the service and its libraries unchanged until then"
    logger.warning(_NOT_WRITTEN, extra={"details": {"reason": reason, "advice": advice}})
