"""`stretto bench --workers`: writes of ordinary worker processes, beside Multi-Paxos, Redis, etcd and another checkout."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from stretto.cli.output import Progress, print_facts, print_table
from stretto.core.errors import ConfigurationError
from stretto.lab.cli.bench.measurement import Measurement, Options, check_windows, count, number, plan_of

if TYPE_CHECKING:
    from stretto.lab.bench.writes import Load

SYSTEMS = ("stretto", "unicast", "keys", "multipaxos", "redis", "redis-wait", "etcd", "http", "etcd-http")

_MAX_WRITERS = {"processes": 256, "threads": 1_000, "tasks": 10_000, "futures": 10_000}
_WINDOW = {"warm_up_s": 0.1, "seconds": 0.5}
"""The defaults of a window, which is far shorter than the command's other measurements."""


def _loads(options: Options) -> list[Load]:
    from stretto.lab.bench.writes import Load

    loads = []
    for item in options["workers"].split(","):
        match = re.fullmatch(r"([0-9]{1,9})(?::(processes|threads|tasks|futures))?", item.strip())
        if match is None:
            raise ConfigurationError(f"invalid load {item!r}: write N for processes, or N:threads, N:tasks or N:futures", key="--workers")
        load = Load(int(match[1]), match[2] or "processes")
        if not 1 <= load.writers <= _MAX_WRITERS[load.kind]:
            raise ConfigurationError(f"{load} is out of range: use 1 to {_MAX_WRITERS[load.kind]}", key="--workers")
        loads.append(load)
    return list(dict.fromkeys(loads))


def _systems(options: Options) -> list[str]:
    names = [name.strip() for name in options["systems"].split(",")]
    for name in names:
        if name not in SYSTEMS:
            raise ConfigurationError(f"unknown system {name!r}: choose from {', '.join(SYSTEMS)}", key="--systems")
    return list(dict.fromkeys(names))


def _check(options: Options) -> None:
    _loads(options)
    _systems(options)
    plan_of(options).check_durations()
    check_windows(options)


def _measure(options: Options, progress: Progress) -> dict[str, Any]:
    from stretto.lab.bench.against import Side, source_of
    from stretto.lab.bench.writes import Schedule, compare

    window = {name: options[name] if name in options["given"] else default for name, default in _WINDOW.items()}
    other = None if options["against"] is None else Side(source_of(options["against"]))
    return compare(_systems(options), _loads(options), options["durability"], other, Schedule(rounds=options["pairs"], **window), progress)


def _show(found: dict[str, Any]) -> None:
    print_table(
        [
            {
                "load": load,
                "system": name,
                "writes/s": number(figures["writes_s"]),
                "p50 us": number(figures["latency_us"]["p50"]),
                "p99 us": number(figures["latency_us"]["p99"]),
                "CPU us: caller": number(figures["caller_cpu_us"], 1),
                "each server": number(figures["server_cpu_us"], 1),
                "throughput relative to this row (95%)": _ratio(figures["ratio"]),
            }
            for load, systems in found["loads"].items()
            for name, figures in systems.items()
        ]
    )
    machine = found["measured_on"]
    print_facts(
        [
            *found["systems"].items(),
            *((name, f"skipped: {reason}") for name, reason in found["skipped"].items()),
            ("durability", found["durability"]),
            ("windows", f"{count(found['rounds'], 'round')} of {found['seconds']:g} s for each system"),
            ("machine", f"{count(machine['cores'], 'core')}, {machine['python']}"),
        ]
    )


def _ratio(ratio: dict[str, Any] | None) -> str:
    if ratio is None:
        return "-"
    interval = "" if ratio["from"] is None else f" ({ratio['from']:.2f} to {ratio['to']:.2f})"
    return f"{ratio['of']}: {ratio['ratio']:.2f}{interval}"


WORKERS = Measurement(
    title="Comparison with other systems",
    what="the writes of --workers",
    how="--workers",
    asked_by=("workers",),
    own=("systems",),
    shared=("against", "durability", "pairs", "seconds", "warm_up_s"),
    check=_check,
    measure=_measure,
    show=_show,
)
