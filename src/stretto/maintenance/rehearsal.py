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

_LOADS_IN_RESTART = 2
"""The time to write the final checkpoint, copy it at the start and load it, as a multiple of the time to load it."""
_UPGRADES_IN_SWITCH = 2
"""The leader tries `upgrade` on its final state before all replicas run it."""


class Costs(NamedTuple):
    """What a replica will need, and what it will change."""

    restart_s: float
    """The CPU time of a restart, without that for the import."""
    conversion_s: float
    """The CPU time for which the change of stored types or of the version holds calls."""
    peak_bytes: int
    """Memory for the state."""
    upgrade_bytes: dict[bool, int]
    """The further memory for `upgrade`, by whether a limit counts address space; empty if none runs."""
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
        conversion_s = time.process_time() - began_s - loading_s
        changes, upgrade_bytes = [], {}
        if upgrades and machine.version < machine.code_version:
            upgrade_bytes = {is_virtual: machine.upgrade_bytes(is_virtual=is_virtual) for is_virtual in (False, True)}
            peak_bytes = max(peak_bytes, machine.estimate_size() + upgrade_bytes[False])
            before, began_s = _checksums(machine), time.process_time()
            result = machine.change_version(machine.code_version, max(state.time_ns, time.time_ns()), 0)
            if result.startswith(FAILURE):
                raise ServiceCodec(type(machine.service)).failure(result)
            conversion_s += _UPGRADES_IN_SWITCH * (time.process_time() - began_s)
            changes = [*_changes(before, _checksums(machine))] or ["the upgrade changes no item"]
    return Costs(_LOADS_IN_RESTART * loading_s, conversion_s, max(peak_bytes, machine.estimate_size()), upgrade_bytes, changes)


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
