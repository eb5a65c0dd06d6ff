"""The timeouts that `stretto check` advises are enough for slow networks and disks."""

import json
from math import ceil

import pytest

from stretto.checkup.findings import EXCHANGES
from stretto.cli.main import run
from stretto.core.config import Timeouts


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("round_trip", "sync", "calls_a_second"),
    [(0.2, 1, 11_151), (0.2, 5, 2_371), (0.2, 35, 351), (0.2, 100, 122), (20, 0, 787), (100, 0, 158)],
)
def test_the_timeouts_fit_slow_networks_and_disks(round_trip, sync, calls_a_second, capsys):
    """With the times by the table the view never changes, and no fewer calls are made than with the default ones."""
    options = ["--seed", "3", "--operations", "3000", "--no-checks", "--json", f"--set=links.transit.base_ns={round_trip * 5e5:.0f}"]
    if sync:
        options += ["--durability=disk", "--set=disk.sync.kind=constant", f"--set=disk.sync.base_ns={sync * 1e6:.0f}"]
        options += ["--set=disk.sync.spread_ns=0"]
    exchange_ms = ceil(round_trip + 2 * sync)
    times = {key: max(getattr(Timeouts(), key), count * exchange_ms) for key, (count, _) in EXCHANGES.items()}
    rates = []
    for settings in ({}, times):
        assert run(["simulate", *options, *(f"--set=timeouts.{key}={value}" for key, value in settings.items())]) == 0
        report = json.loads(capsys.readouterr().out)
        rates.append(report["throughput_ops_s"])
    assert report["view_changes"] == 0
    assert rates[0] <= 1.03 * rates[1]  # runs with other timeouts draw other delays
    assert rates[1] == pytest.approx(calls_a_second, rel=0.3)
