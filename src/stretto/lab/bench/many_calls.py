"""The throughput of this code beside that of other code, under four loads; see `stretto.lab.bench.windows`."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from stretto.lab.bench.against import Side, alternately, paired
from stretto.lab.bench.machine import measured_on
from stretto.lab.bench.measure import Progress
from stretto.lab.bench.plan import KV, NULL, SERVICES
from stretto.lab.bench.windows import Variant, ahead, calling, cluster_of, fast_path_share, may_go_ahead

CALLS = 20_000
"""The calls of a window: as many as lie between two checkpoints, so that each window has one."""

_SAMPLED = 3
"""The number of windows that a profile samples."""


class Row(NamedTuple):
    """A load: `callers` closed loops in one process."""

    callers: int
    operation: str
    durability: str = "memory"


ROWS = {
    "32 callers": Row(32, NULL),
    "256 callers": Row(256, NULL),
    "key-value store, 64 callers": Row(64, KV),
    "the same on disk": Row(64, KV, "disk"),
}


def compare(sides: tuple[Side, Side], pairs: int, progress: Progress, profile: Path | None = None) -> dict[str, Any]:
    """By the name of each of ROWS, the `paired` figures of both sides.

    `profile`: a directory for the samples of further windows. Each row then has `parts`: where the first side's processor time goes.
    """
    rows = {}
    for index, (name, row) in enumerate(ROWS.items()):

        def of_row(what: str, done: float | None, name: str = name, index: int = index) -> None:
            progress(f"{name}: {what}", (index + (done or 0)) / len(ROWS))

        rows[name] = _measure(name, row, sides, pairs, of_row, None if profile is None else profile / f"{index}.perf")
    return {"calls": CALLS, "pairs": pairs, "ahead": may_go_ahead(), "rows": rows, "measured_on": measured_on()}


def _measure(name: str, row: Row, sides: tuple[Side, Side], pairs: int, progress: Progress, samples: Path | None) -> dict[str, Any]:
    with ExitStack() as stack:
        progress("starting", None)
        variants, files = [], []
        for side in sides:
            file, servers = cluster_of(stack, name, side, "--service", SERVICES[row.operation], "--durability", row.durability)
            files.append(file)
            variants.append(calling(stack, name, "many", f"{row.callers}:{row.operation}:{file}", servers, side))
        processes = [process for variant in variants for process in variant.processes]

        def window(variant: Variant) -> dict[str, float]:
            with ahead(processes):
                return variant.measure(CALLS)

        measure_pair = alternately(*(partial(window, variant) for variant in variants))
        measure_pair(0)  # to warm up
        figures: dict[str, Any] = paired(measure_pair, pairs, progress)["figures"]
        figures["fast_path_share"] = dict(zip(("this", "other"), map(fast_path_share, files), strict=True))
        if samples is not None:
            progress("sampling", None)
            totals = {figure: values["this"] for figure, values in figures.items()}
            figures["parts"] = variants[0].parts(partial(variants[0].measure, CALLS), _SAMPLED, samples, totals)
        return figures
