"""`stretto network benchmark`: how fast the packet-level model is."""

from __future__ import annotations

from typing import Any

import click

from stretto.cli.options import json_option
from stretto.cli.output import print_json, print_table
from stretto.lab.bench.network import benchmark


@click.command()
@json_option
@click.option("--messages", default=2_000, show_default=True, help="Messages a run; more take longer.")
def command(messages: int, as_json: bool) -> None:
    """Measure the model's speed on one core. The unit is packet-hops a second (packets in simulated queues, other traffic included)."""
    lines: list[dict[str, Any]] = []
    for line in benchmark(messages):
        lines.append(line)
        if as_json:
            print_json(line)
    if not as_json:
        print_table(lines)
