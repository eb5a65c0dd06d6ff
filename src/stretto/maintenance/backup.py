"""Backs up a running cluster."""

import asyncio
import time
from contextlib import ExitStack
from pathlib import Path
lazy from collections.abc import Callable

from stretto.core.errors import ClusterUnavailable, StrettoError
from stretto.maintenance.backup_source import choose_source, confirm_observer
from stretto.maintenance.copying import copy_state, header_for
from stretto.maintenance.reporter import Reporter
lazy from stretto.catalog import protocol_for
lazy from stretto.core.config import ClusterConfig
lazy from stretto.core.membership import HostPort
lazy from stretto.runtime.admin.metrics import status_or_silent
lazy from stretto.storage.backup import BackupStream, BackupWriter, Header


def make_backup(load: Callable[[], ClusterConfig], observer: HostPort | None, file: Path, reporter: Reporter) -> tuple[int, int]:
    """Write a backup. Returns its size in bytes and its position. `load` gives the configuration with the current members."""
    with ExitStack() as stack:
        return copy_cluster(load, observer, lambda header: stack.enter_context(BackupWriter(file, header)), reporter)


def copy_cluster(
    load: Callable[[], ClusterConfig], observer: HostPort | None, open_backup: Callable[[Header], BackupStream], reporter: Reporter
) -> tuple[int, int]:
    """As `make_backup`, to any file."""
    config, replica, target, cluster_id = choose_source(load, observer)
    asked = config if observer is None else config.observed_at(observer)
    began_s = time.monotonic()
    writer = open_backup(header_for(config, cluster_id, target))
    with reporter.progress("copying") as progress:
        try:
            asyncio.run(copy_state(asked, protocol_for(config).message_types, replica, target, writer, progress))
        except ClusterUnavailable:  # replies with a new cluster ID are ignored, so it looks like silence
            _require_cluster_id(asked, replica, cluster_id)
            raise
        if observer is not None:
            confirm_observer(asked, began_s)
        writer.finish()
    return writer.size, writer.header.position


def _require_cluster_id(config: ClusterConfig, source: int, cluster_id: bytes) -> None:
    """Raise StrettoError if the cluster was re-created during a copy."""
    reported = (status_or_silent(config, (source + step) % config.n).life for step in range(config.n))
    if next(filter(None, reported), cluster_id.hex()) != cluster_id.hex():
        raise StrettoError("the cluster was re-created during the copy; nothing was written")
