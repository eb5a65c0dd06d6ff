"""Writes the state before a call as a backup."""

import sys
from contextlib import redirect_stdout
from datetime import datetime
from pathlib import Path
from time import monotonic

from stretto.catalog import service
from stretto.core.config import ClusterConfig
from stretto.core.errors import ConfigurationError, StrettoError
from stretto.maintenance.copying import header_for
from stretto.maintenance.history import Rewind, first_position_at
from stretto.maintenance.reporter import Progress, Reporter
from stretto.maintenance.snapshots import DirectoryHistory, Snapshot
from stretto.replication.rsm.history_rules import HISTORY_RULES
from stretto.storage.backup import BackupWriter

_REDRAW_S = 0.2


def write_state_before(config: ClusterConfig, directory: Path, before: int | datetime, file: Path, reporter: Reporter) -> tuple[int, int]:
    """Write a backup of the state before a position or a time. Returns its size and its position. Raises StrettoError."""
    with redirect_stdout(sys.stderr), reporter.progress("searching") as progress:  # the service may print
        history = DirectoryHistory(directory, config, reporter)
        snapshot, position = _find(history, directory, before)
        if reason := history.distrust(snapshot):
            raise StrettoError(f"{directory} may hold states that the cluster never had ({reason}); use another replica's directory")
        rewind = Rewind(snapshot, position, lambda: service(config.service)())  # it may do without
        show, first = _throttled(progress), snapshot.origin.position
        progress("loading", None)
        with BackupWriter(file, header_for(config, snapshot.cluster_id, position - 1)) as writer:
            for chunk in rewind.chunks(lambda done: show("replaying", (done - first) / (position - first))):
                writer.add(chunk)
                show(f"writing, {writer.size >> 20:,} MiB so far", None)
            writer.finish()
    if isinstance(before, datetime):  # without an offset, it may have been meant in another zone
        reporter.note(f"the first call at or after {before.isoformat()} is at position {position}")
    return writer.size, position - 1


def _find(history: DirectoryHistory, directory: Path, before: int | datetime) -> tuple[Snapshot, int]:
    """The oldest snapshot with the call, unless that would have to repeat a conversion whose checkpoint a later one has."""
    point = history.point_of(before)
    found: tuple[Snapshot, int] | None = None
    for snapshot in history.snapshots(point, only_earlier=True):
        position = first_position_at(snapshot, point)
        if position is not None and (found is None or (position == found[1] and _conversion(snapshot) != _conversion(found[0]))):
            found = snapshot, position
    if found is not None:
        return found
    wanted = f"at position {before}" if isinstance(before, int) else f"at or after {before.isoformat()}"
    advice = "`stretto log calls` shows what it has, and another replica may have more"
    raise ConfigurationError(f"has no committed call {wanted}, or lacks the state before it; {advice}", file=directory)


def _conversion(snapshot: Snapshot) -> tuple[int, ...] | None:
    first = HISTORY_RULES.format_of(snapshot)
    return None if first is None else first.conversion


def _throttled(progress: Progress) -> Progress:
    due_s = 0.0

    def show(what: str, done: float | None) -> None:
        nonlocal due_s
        if monotonic() >= due_s:
            due_s = monotonic() + _REDRAW_S
            progress(what, done)

    return show
