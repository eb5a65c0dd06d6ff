"""Aliases for previous names, which programs, configurations and scripts may use for ever."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

MODULES = {
    "stretto.apps.kv_model": "stretto.lab.models.kv_model",
    "stretto.apps.kv_torture": "stretto.lab.models.kv_torture",
    "stretto.apps.kv_workload": "stretto.lab.models.kv_workload",
    "stretto.batteries.counters_model": "stretto.lab.models.counters_model",
    "stretto.batteries.counters_workload": "stretto.lab.models.counters_model",
    "stretto.batteries.locks_model": "stretto.lab.models.locks_model",
    "stretto.batteries.locks_workload": "stretto.lab.models.locks_model",
    "stretto.batteries.queues_model": "stretto.lab.models.queues_model",
    "stretto.batteries.queues_workload": "stretto.lab.models.queues_model",
    "stretto.batteries.rates_model": "stretto.lab.models.rates_model",
    "stretto.batteries.rates_workload": "stretto.lab.models.rates_model",
    "stretto.batteries.records_model": "stretto.lab.models.records_model",
    "stretto.batteries.records_workload": "stretto.lab.models.records_model",
    "stretto.batteries.watching": "stretto.batteries.watches",
    "stretto.bench": "stretto.lab.bench",
    "stretto.calibration": "stretto.lab.calibration",
    "stretto.client.late": "stretto.client.stale_reads",
    "stretto.core.http": "stretto.core.config_http",
    "stretto.core.relations": "stretto.core.config_rules",
    "stretto.core.service": "stretto.services.service",
    "stretto.core.undo": "stretto.services.containers",
    "stretto.demo": "stretto.lab.demo",
    "stretto.evaluation": "stretto.lab.reproduction",
    "stretto.exploration": "stretto.lab.exploration",
    "stretto.fuzzing": "stretto.lab.fuzzing",
    "stretto.mutants": "stretto.lab.mutants",
    "stretto.network": "stretto.multicast",
    "stretto.network.drawing": "stretto.lab.packets.drawing",
    "stretto.network.experiment": "stretto.lab.packets.experiment",
    "stretto.network.measures": "stretto.lab.packets.measures",
    "stretto.network.model": "stretto.lab.packets",
    "stretto.redis.own_commands": "stretto.redis.gateway.handlers.general",
    "stretto.replication.client": "stretto.replication.clients.session_client",
    "stretto.replication.leader_log": "stretto.replication.leader.log_replication",
    "stretto.replication.log": "stretto.replication.rsm.log",
    "stretto.replication.merging": "stretto.replication.views.merge",
    "stretto.replication.state": "stretto.replication.rsm.state",
    "stretto.reproduction": "stretto.lab.reproduction",
    "stretto.runtime.cluster": "stretto",
    "stretto.runtime.exposition": "stretto.runtime.admin.prometheus",
    "stretto.runtime.local_cluster": "stretto.runtime.local.cluster",
    "stretto.runtime.metrics": "stretto.runtime.admin.metrics",
    "stretto.runtime.replica": "stretto.runtime.server.replica",
    "stretto.services.combining": "stretto.services.combine",
    "stretto.security.seals": "stretto.security.channels",
    "stretto.simulation": "stretto.lab.simulation",
    "stretto.testbed": "stretto.lab.testbed",
    "stretto.torture": "stretto.lab.torture",
    "stretto.transactions.mending": "stretto.transactions.repair",
    "stretto.verify": "stretto.lab.verify",
}
"""Maps previous module names to current ones. A package's entry covers its submodules."""

FUNCTIONS = {"stretto.load": "load_config", "stretto.core.config.load": "load_config"}
"""Maps previous function names to current ones."""

CONSTANTS = {
    "stretto.batteries.counters.MOST_AT_ONCE": "MAX_AT_ONCE",
    "stretto.batteries.locks.MOST_PLACES": "MAX_PERMITS",
    "stretto.batteries.queues.MOST_ATTEMPTS": "MAX_ATTEMPTS",
    "stretto.batteries.queues.MOST_PRIORITY": "MAX_PRIORITY",
    "stretto.batteries.records.MOST_LISTED": "MAX_LISTED",
    "stretto.transactions.participant.MOST_VALUE_BYTES": "MAX_VALUE_BYTES",
}
"""Maps previous names of constants to current ones."""

SETTINGS = {"limits": {"max_held_requests": "max_pending_requests"}}
"""Maps previous configuration keys to current ones, by table."""

REPORTED = (
    ("absent", "unresponsive"),
    ("base", "log_start"),
    ("ordering", "slow_path"),
    ("ordering_activations", "slow_path_activations"),
    ("tip", "last"),  # of a file on disk
    ("tip", "last_position"),
    ("ways", "paths"),
)
"""Pairs of previous and current keys in the JSON of commands and replicas, mostly metrics."""


class OldNames:
    """Finds a module by its old name: the module itself, not a copy of it."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if _new(name) else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(_new(module.__name__))


def _new(name: str) -> str:
    """The new name, or an empty one if there is none."""
    old = name
    while old.startswith("stretto."):
        if old in MODULES:
            return MODULES[old] + name.removeprefix(old)
        old = old.rpartition(".")[0]
    return ""


def functions_of(module: str) -> Callable[[str], Any]:
    """A `__getattr__` for this module, which finds its functions and constants by their previous names."""

    def find(name: str) -> Any:
        new = (FUNCTIONS | CONSTANTS).get(f"{module}.{name}")
        if new is None:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        return getattr(sys.modules[module], new)

    return find


def with_previous_keys(reported: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy that also has each renamed value under its previous key."""
    return {**reported, **{old: reported[new] for old, new in REPORTED if new in reported}}


def names_of(service: str) -> Iterator[str]:
    """The names of a module or of a service (`module:Class`), the given one first."""
    yield service
    module, colon, name = service.partition(":")
    for old, new in MODULES.items():
        for here, there in ((old, new), (new, old)):
            if f"{module}.".startswith(f"{here}."):
                yield there + module.removeprefix(here) + colon + name
