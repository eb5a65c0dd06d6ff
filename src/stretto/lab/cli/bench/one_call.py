"""`stretto bench --one-call`: one call at a time, beside the bare network, one Redis, and other code."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from stretto.cli.output import Progress, print_table
from stretto.lab.cli.bench.measurement import Measurement, Options, check_windows, number, percent, print_conditions, print_parts


def _measure(options: Options, progress: Progress) -> dict[str, Any]:
    from stretto.lab.bench.against import Side, own_side, source_of
    from stretto.lab.bench.one_call import compare
    from stretto.security.keys import new_keyring, write_keys

    sides = {"put": own_side()}
    with TemporaryDirectory(prefix="stretto-bench-") as directory:
        if options["with_keys"]:
            write_keys(Path(directory, "keyring"), new_keyring())
            sides["put with keys"] = own_side(Path(directory, "keyring"))
        if options["against"] is not None:
            sides[f"put of {options['against']}"] = Side(source_of(options["against"]))
        return compare(sides, options["pairs"], progress, options["profile"])


def _show(found: dict[str, Any]) -> None:
    others = list(found["variants"])[:-1]
    print_table(
        [
            {
                "": name,
                "p50 us": number(figures["p50_us"], 1),
                "p90 us": number(figures["p90_us"], 1),
                "fast path": percent(figures.get("fast_path_share")),
                "CPU us: caller": number(figures["caller_cpu_us"], 1),
                "each server": number(figures["server_cpu_us"], 1),
                **{f"of {other}": number(figures["ratio_to"].get(other), 2) for other in others},
            }
            for name, figures in found["variants"].items()
        ]
    )
    print_parts(found["variants"])
    print_conditions(found)


ONE_CALL = Measurement(
    title="Latency of one call",
    what="one call at a time",
    how="--one-call",
    asked_by=("one_call",),
    shared=("against", "with_keys", "pairs", "profile"),
    check=check_windows,
    measure=_measure,
    show=_show,
)
