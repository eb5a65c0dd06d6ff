"""`stretto bench --differ`: the time to detect a divergent replica."""

from __future__ import annotations

from statistics import median
from typing import Any

from stretto.cli.output import Progress, print_facts
from stretto.lab.cli.bench.measurement import OF_CALLERS, Measurement, Options, config_of, count, plan_of, prefixed


def _check(options: Options) -> None:
    from stretto.lab.bench.divergence import check_size

    plan_of(options).validate(config_of(options))
    check_size(config_of(options))


def _measure(options: Options, progress: Progress) -> dict[str, Any]:
    from stretto.lab.bench.divergence import found_after_ms

    plan, repeat, config = plan_of(options), options["repeat"], config_of(options)
    times_ms = [found_after_ms(plan, config_of(options), prefixed(f"run {run + 1} of {repeat}: ", progress)) for run in range(repeat)]
    conditions = {"protocol": config.protocol, "replicas": config.n, "sessions": plan.sessions, "rate_ops_s": plan.rate_ops_s}
    return conditions | {"found_after_ms": median(times_ms), "runs_ms": times_ms}


def _show(found: dict[str, Any]) -> None:
    times_ms = found["runs_ms"]
    title = f"{found['protocol']}, {count(found['replicas'], 'replica')}: {count(found['sessions'], 'session')}"
    each = f" ({min(times_ms):.1f} to {max(times_ms):.1f}, {count(len(times_ms), 'run')})"
    print_facts([("difference", f"detected {median(times_ms):.1f} ms after the operation whose result differed{each}")], title)


DIVERGENCE = Measurement(
    title="Divergence detection",
    what="a measurement of divergence",
    how="--differ",
    asked_by=("differ",),
    shared=("protocol", "replicas", "durability", "order", "repeat", "sessions", *OF_CALLERS),
    check=_check,
    measure=_measure,
    show=_show,
)
