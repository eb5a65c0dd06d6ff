"""The warnings of `stretto cluster up` about an edited service."""

from __future__ import annotations

from collections.abc import Iterator

from stretto.core.user_code import UserCode
from stretto.runtime.admin.health import Seen, warned
from stretto.runtime.local.cluster import LocalCluster


def edit_warnings(cluster: LocalCluster, code: UserCode) -> Iterator[str]:
    """Warn of clocks, of an edited replay, of new containers, and of replicas that run other code than `code`, that of the files."""
    seen = Seen(cluster.config, cluster.status())
    yield from (text for kind, text in warned(seen.config, seen.members) if kind.name in ("edited_replay", "nondeterministic_service"))
    yield from sorted({status.container_warning for status in seen.replicas.values()} - {""})
    if outdated := [index for index, status in seen.replicas.items() if status.fingerprint not in ("", code.fingerprint)]:
        text = (
            f"{seen.names(outdated)} still run{'s' * (len(outdated) == 1)} other code than the files of {cluster.config.service}. To load"
            " the edit, run stretto cluster down and up, or restart one replica at a time as in docs/how-to/change-a-service.md"
        )
        if not all(status.has_disk for status in seen.replicas.values()):
            text += ". In memory, down loses the data: to keep it, run stretto backup make FILE first, and then up --restore FILE"
        yield text
