"""`stretto bench --many-calls`: the throughput of this code beside that of another checkout."""

from __future__ import annotations

from typing import Any

from stretto.cli.output import Progress, print_table
from stretto.core.errors import ConfigurationError
from stretto.lab.cli.bench.measurement import Measurement, Options, check_windows, number, percent, print_conditions, print_parts

_SHOWN = {
    "calls_s": ("calls/s", 0),
    "p50_us": ("p50 us", 0),
    "p99_us": ("p99 us", 0),
    "server_cpu_us": ("replica CPU us", 1),
    "caller_cpu_us": ("caller CPU us", 1),
}
"""By the name of a figure, its heading and its decimal places."""


def _check(options: Options) -> None:
    if options["against"] is None:
        raise ConfigurationError("compares two checkouts; name the other one with --against", key="--many-calls")
    check_windows(options)


def _measure(options: Options, progress: Progress) -> dict[str, Any]:
    from stretto.lab.bench.against import Side, own_side, source_of
    from stretto.lab.bench.many_calls import compare

    return compare((own_side(), Side(source_of(options["against"]))), options["pairs"], progress, options["profile"])


def _show(found: dict[str, Any]) -> None:
    print_table(
        [
            {"": f"{row}: {heading}"} | _texts(figures[name], digits)
            for row, figures in found["rows"].items()
            for name, (heading, digits) in _SHOWN.items()
        ]
    )
    shares = {row: figures["fast_path_share"] for row, figures in found["rows"].items()}
    print_table([{"fast path": row, "this": percent(share["this"]), "other": percent(share["other"])} for row, share in shares.items()])
    print_parts(found["rows"])
    print_conditions(found)


def _texts(figure: dict[str, float | None], digits: int) -> dict[str, str]:
    return {
        "this": number(figure["this"], digits),
        "other": number(figure["other"], digits),
        "ratio": number(figure["ratio"], 2),
        "95%": f"{number(figure['from'], 2)} to {number(figure['to'], 2)}",
    }


MANY_CALLS = Measurement(
    title="Throughput of many calls",
    what="the loads of --many-calls",
    how="--many-calls",
    asked_by=("many_calls",),
    shared=("against", "pairs", "profile"),
    check=_check,
    measure=_measure,
    show=_show,
)
