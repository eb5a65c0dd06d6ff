"""The rehearsal of a deployment: this process does to a copy of the state what each replica will do to its own."""

import time
from collections.abc import Iterable, Iterator
from functools import reduce
from operator import or_
from pathlib import Path
from typing import Any, NamedTuple
from zlib import crc32

from stretto.core.config import Limits
from stretto.core.state_machine import FAILURE
from stretto.core.timers import HELD_SUFFIX
from stretto.replication.records import RECORDS
from stretto.replication.rsm.schema import has_edited_records, normalize
from stretto.replication.rsm.state import ReplicatedState
from stretto.runtime.system.gc_policy import without_full_collections
from stretto.services.changes.write_digest import stored_bytes
from stretto.services.codec import ServiceCodec
from stretto.services.containers import List, Map, SortedSet
from stretto.services.service import ServiceMachine
from stretto.services.undo_log import Container
from stretto.storage.backup import check, read_records

_LOADS_IN_PAUSE = 2
"""The time to write the final checkpoint, copy it at the start and load it, as a multiple of the time to load it."""


class Costs(NamedTuple):
    """What a replica will need, and what it will change."""

    pause_s: float
    """CPU time, without that for the import."""
    peak_bytes: int
    """Memory for the state."""
    changes: list[str]
    """A line for each container that the upgrade changes."""


def rehearse(backup: Path, machine: ServiceMachine, *, upgrades: bool) -> Costs:
    """Load a backup into an empty machine, normalize it, and run its `upgrade` if `upgrades`.

    Raises msgspec.DecodeError if the machine refuses the state, and the ApplicationError with which `upgrade` fails.
    """
    header, state = check(backup), ReplicatedState.at_first(machine, Limits())
    with without_full_collections():
        began_s = time.process_time()
        state.begin_with(bytes.fromhex(header.life), read_records(backup, reduce(or_, RECORDS), header))
        loading_s, peak_bytes = time.process_time() - began_s, machine.estimate_size()
        if has_edited_records(state.configuration, machine):
            peak_bytes += machine.normalization_bytes()
            normalize(machine, state.configuration)
        pause_s = time.process_time() - began_s + (_LOADS_IN_PAUSE - 1) * loading_s
        changes = []
        if upgrades and machine.version < machine.code_version:
            peak_bytes = max(peak_bytes, machine.estimate_size() + machine.upgrade_bytes(is_virtual=False))
            before, began_s = _checksums(machine), time.process_time()
            result = machine.change_version(machine.code_version, max(state.time_ns, time.time_ns()), 0)
            if result.startswith(FAILURE):
                raise ServiceCodec(type(machine.service)).failure(result)
            pause_s += time.process_time() - began_s
            changes = [*_changes(before, _checksums(machine))] or ["the upgrade changes no item"]
    return Costs(pause_s, max(peak_bytes, machine.estimate_size()), changes)


def _checksums(machine: ServiceMachine) -> dict[str, dict[int, int]]:
    """By container of the active version, a checksum of each item by the hash of its key. That takes less memory than the keys."""
    return {
        name: {hash(stored_bytes(key)): crc32(stored_bytes(value)) for key, value in _items(container)}
        for name, container in vars(machine.service).items()
        if isinstance(container, Container) and not name.endswith(HELD_SUFFIX)
    }


def _items(container: Container) -> Iterable[tuple[Any, Any]]:
    """The key of a list's item is its index. A cell or a custom container is one item."""
    state: Any = container.state()
    match container:
        case Map():
            return ((key, value) for key, value in state)
        case SortedSet():
            return ((key, None) for key in state)
        case List():
            return enumerate(state)
    return [(None, state)]


def _changes(before: dict[str, dict[int, int]], after: dict[str, dict[int, int]]) -> Iterator[str]:
    for name in sorted(before.keys() | after.keys()):
        if (old := before.get(name, {})) != (new := after.get(name, {})):
            added, removed = sum(key not in old for key in new), sum(key not in new for key in old)
            changed = sum(new.get(key, item) != item for key, item in old.items())
            yield f"upgrade of {name}: {added:,} added, {changed:,} changed, {removed:,} removed, of {len(old):,}"
