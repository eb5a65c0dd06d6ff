"""The rehearsal of a deployment: this process does to a copy of the state what each replica will do to its own."""

import time
from functools import reduce
from operator import or_
from pathlib import Path
from typing import NamedTuple

from stretto.core.config import Limits
from stretto.core.state_machine import FAILURE
from stretto.replication.records import RECORDS
from stretto.replication.rsm.schema import has_edited_records
from stretto.replication.rsm.state import ReplicatedState
from stretto.runtime.system.gc_policy import without_full_collections
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.storage.backup import check, read_records

_LOADS_IN_PAUSE = 2
"""The time to write the final checkpoint, copy it at the start and load it, as a multiple of the time to load it."""


class Costs(NamedTuple):
    """What a replica will need."""

    pause_s: float
    """CPU time, without that for the import."""
    peak_bytes: int
    """Memory for the state."""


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
            machine.normalize()
        if upgrades and machine.version < machine.code_version:
            peak_bytes = max(peak_bytes, machine.estimate_size() + machine.upgrade_bytes(is_virtual=False))
            result = machine.change_version(machine.code_version, max(state.time_ns, time.time_ns()), 0)
            if result.startswith(FAILURE):
                raise ServiceCodec(type(machine.service)).failure(result)
        pause_s = time.process_time() - began_s + (_LOADS_IN_PAUSE - 1) * loading_s
    return Costs(pause_s, max(peak_bytes, machine.estimate_size()))
