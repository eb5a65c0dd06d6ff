"""The figures of one row of `stretto bench --workers`. A figure that does not apply to a system is None.

calls_s            the median throughput over the windows; `windows_calls_s` has that of each
latency_us         nearest-rank percentiles over all windows
caller_cpu_us      CPU time per call, with heartbeats and all other work; also `leader_cpu_us`, and `server_cpu_us` for the mean server
reordered_share    of the multicasts that all servers received; see `clusters.count_reordered`
fast_path_share    for `adaptive`: the share of the writes that took one round trip, or of the reads that did not go through the log
reconciliations    with `view_changes`, their number during all `calls`, which include the warm-up
ratio              the throughput of the system named in its `of`, divided by this one's; see `against.median_ratio`
latency_ratio      the same for the median latency
"""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Mapping, Sequence
from statistics import median
from typing import Any

from stretto.lab.bench.against import median_ratio
from stretto.lab.support.distributions import percentile

OTHER = " (other)"
"""The suffix of a system that runs the code of another checkout."""

_PERCENTILES = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "p999": 0.999, "max": 1.0}


class Series:
    """The windows of one system, with one `call` under one load on one network."""

    def __init__(self, call: str) -> None:
        self.call = call
        self.counts: Counter[str] = Counter()
        """The sums of the counters of clients and servers."""
        self.rates: list[float] = []
        self.medians_ns: list[float | None] = []
        self._latencies_ns = array("q")

    def add(self, latencies_ns: Sequence[int], seconds: float) -> None:
        """Add the calls of a window."""
        self._latencies_ns.extend(latencies_ns)
        self.rates.append(len(latencies_ns) / seconds)
        self.medians_ns.append(median(latencies_ns) if latencies_ns else None)

    def figures(self) -> dict[str, Any]:
        """All figures but the ratios."""
        counts, ordered = self.counts, sorted(self._latencies_ns)
        return {
            "calls": counts["calls"],
            "calls_s": median(self.rates),
            "windows_calls_s": self.rates,
            "latency_us": {name: percentile(ordered, fraction) / 1e3 if ordered else None for name, fraction in _PERCENTILES.items()},
            **{f"{role}_cpu_us": counts[f"{role}_cpu_ns"] / 1e3 / max(counts["calls"], 1) for role in ("caller", "leader", "server")},
            "reordered_share": counts["reordered"] / counts["multicasts"] if counts["multicasts"] else None,
            "fast_path_share": self._fast_path_share(),
            "reconciliations": counts.get("reconciliations"),
            "view_changes": counts.get("view_changes"),
        }

    def _fast_path_share(self) -> float | None:
        counts = self.counts
        logged = counts["last_position"]
        slow, total = (counts["delayed_requests"], logged) if self.call == "put" else (logged, counts["calls"])
        return max(0.0, 1 - slow / total) if "delayed_requests" in counts and total else None


def rows_of(series: Mapping[str, Series]) -> list[dict[str, Any]]:
    """A system of the other checkout is compared with its counterpart here, and every other system with the first."""
    rows = []
    for name, own in series.items():
        row = {"call": own.call, "system": name, **own.figures(), "ratio": None, "latency_ratio": None}
        subject = name.removesuffix(OTHER) if name.endswith(OTHER) else next(iter(series))
        if subject != name:
            row["ratio"] = _ratio(subject, series[subject].rates, own.rates)
            row["latency_ratio"] = _ratio(subject, series[subject].medians_ns, own.medians_ns)
        rows.append(row)
    return rows


def _ratio(subject: str, dividends: Sequence[float | None], divisors: Sequence[float | None]) -> dict[str, Any] | None:
    """The ratio within the rounds that have one."""
    pairs = [(dividend, divisor) for dividend, divisor in zip(dividends, divisors, strict=True) if dividend is not None and divisor]
    return {"of": subject, **median_ratio(pairs)} if pairs else None
