"""`stretto demo`: three replica processes under load; one is killed and restarted; then protocols and multicast designs are compared."""

from __future__ import annotations

import sys
from importlib import import_module
from pathlib import Path
from typing import Any, Literal

import click
from click.core import ParameterSource

from stretto.cli.extras import remedy
from stretto.cli.interrupts import ended_by_signals
from stretto.cli.options import KEY_VALUE_STORE, json_option, multicast_option, protocol_option
from stretto.cli.output import echo, print_json, progress_line
from stretto.core.errors import ConfigurationError
from stretto.lab.cli.options import NumberRange, plot_option

_COMPARED_SECONDS, _COMPARED_WARM_UP_S = 1.0, 0.3


@click.command()
@protocol_option
@click.option("--replicas", default=3, show_default=True, type=click.IntRange(min=3), help="How many replica processes.")
@click.option(
    "--seconds", default=8.0, show_default=True, type=NumberRange(min=1), help="Length of the load: a third each before, killed, back."
)
@click.option("--sessions", default=32, show_default=True, type=click.IntRange(min=1), help="How many calls are outstanding at any time.")
@click.option("--kill", type=click.Choice(["leader", "follower"]), default="leader", show_default=True, help="Which replica is killed.")
@multicast_option
@click.option("--comparison/--no-comparison", default=True, help="Compare protocols and designs in the end.  [default: comparison]")
@click.option("--redis", is_flag=True, help="Instead, serve Redis clients until Ctrl-C, and start replicas again that you kill.")
@plot_option("the comparison of protocols")
@json_option
def command(
    protocol: str,
    replicas: int,
    seconds: float,
    sessions: int,
    kill: Literal["leader", "follower"],
    multicast: bool,
    comparison: bool,
    redis: bool,
    plot: Path | None,
    as_json: bool,
) -> int:
    """Run three replicas on this machine under load. One is killed, the service continues, and the killed replica is restarted.

    The replicas are processes that replicate a key-value store over UDP multicast on the loopback interface. Every session counts, and
    checks each reply. For comparison, a replica is also frozen, which the others detect only by their timeouts. Then every protocol is
    measured for a second on this machine, as by stretto bench, with an operation that does nothing. Last, a simulation shows how many
    messages each design of multicast reorders, and how fast Speculative Paxos is with it. All processes that were started are stopped. Exit
    status 1 if a reply was wrong, if the service did not continue, if the killed replica did not come back, or if a protocol could not be
    measured.
    """
    if redis:
        _serve_redis(replicas, protocol, multicast)
        return 0
    from stretto import catalog
    from stretto.lab.demo import crash
    from stretto.lab.demo.display import print_comparison, print_phases
    from stretto.runtime.local.cluster import loopback_config

    if plot is not None and not comparison:
        raise ConfigurationError("draws the comparison; leave --no-comparison out", key="--plot")
    if comparison:
        comparison = _can_compare(is_wanted=plot is not None)  # before anything is started
    sequencers = catalog.protocol(protocol).usual_sequencers
    config = loopback_config(replicas, protocol, KEY_VALUE_STORE, sequencers=sequencers, multicast=multicast)
    catalog.check(config)
    network = f"multicast to {config.multicast.group}" if config.multicast is not None else "no multicast"
    echo(f"starting {replicas} replica processes of a key-value store: {protocol}, {network}, on loopback", err=True)
    with ended_by_signals():
        outcome = crash.run(config, sessions, seconds, kill)
    if not as_json:
        print_phases(f"{protocol}, {replicas} replicas, {sessions} sessions", outcome.phases)
        echo(outcome.conclusion())
    rows = _measured(replicas, sessions, multicast) if comparison else []
    if rows and not as_json:
        print_comparison(f"Measured on this machine: {sessions} sessions, an operation that does nothing", rows)
    designs = _compare_designs(quiet=as_json) if comparison else []
    if as_json:
        compared = {"comparison": rows, "simulated_designs": designs}
        print_json({"protocol": protocol, "replicas": replicas, "sessions": sessions, **outcome.report(), **compared})
    if plot is not None:
        from stretto.lab.bench.plots import plot_protocols

        plot_protocols(plot, [row for row in rows if "error" not in row], f"All protocols on this machine, {sessions} sessions")
    return 0 if outcome.ok and not any("error" in row for row in rows) else 1


def _can_compare(*, is_wanted: bool) -> bool:
    """Whether the packages for the comparison are there. If not, say what to install, and raise ModuleNotFoundError if it `is_wanted`."""
    context = click.get_current_context()
    try:
        import_module("stretto.lab.bench.protocols")
    except ModuleNotFoundError as error:
        if is_wanted or context.get_parameter_source("comparison") is ParameterSource.COMMANDLINE or (line := remedy(error)) is None:
            raise
        echo(f"without the comparison of all protocols: {line}", err=True)
        return False
    return True


def _serve_redis(replicas: int, protocol: str, multicast: bool) -> None:
    """Run a replicated Redis with a gateway, until a signal ends it."""
    from tempfile import TemporaryDirectory

    from stretto.cli.redis import gateway
    from stretto.cli.redis_clusters import LISTEN, redis_config
    from stretto.cli.serving import run
    from stretto.lab.demo.crash import uninterrupted
    from stretto.lab.demo.redis import instructions, keep_up
    from stretto.runtime.local.cluster import LocalCluster

    async def serve() -> None:
        async with gateway(cluster.config, *LISTEN) as made:
            echo(instructions(cluster, made.port))
            await keep_up(cluster, echo)

    config = redis_config(replicas, protocol, multicast=multicast)
    with TemporaryDirectory(prefix="stretto-demo-") as directory:
        cluster = LocalCluster.create(Path(directory), config)
        try:
            with ended_by_signals():
                cluster.start()
            run(serve())
        finally:
            with uninterrupted():
                cluster.stop()


def _compare_designs(*, quiet: bool) -> list[dict[str, Any]]:
    """Simulate each design of multicast. Returns the rows, and prints them unless `quiet`."""
    from stretto.lab.demo.display import print_designs
    from stretto.lab.reproduction.preview import CONDITIONS, simulate_designs

    with ended_by_signals(), progress_line() as progress:
        rows = simulate_designs(progress)
    if not quiet:
        print_designs(rows, CONDITIONS)
    return rows


def _measured(replicas: int, sessions: int, multicast: bool) -> list[dict[str, Any]]:
    """A row of figures for each protocol."""
    from stretto.catalog import protocol_names
    from stretto.lab.bench.plan import Plan
    from stretto.lab.bench.protocols import measure_protocols

    plan = Plan(sessions=sessions, seconds=_COMPARED_SECONDS, warm_up_s=_COMPARED_WARM_UP_S)
    echo(f"measuring all protocols, {_COMPARED_SECONDS:g} s each", err=True)
    with ended_by_signals(), progress_line() as progress:
        rows = []
        for row in measure_protocols(protocol_names(), plan, replicas, progress, multicast=multicast):
            rows.append(row)
            if not sys.stderr.isatty():  # a pipe gets no progress bar
                echo(f"measured {row['protocol']}, {len(rows)} of {len(protocol_names())}", err=True)
        return rows
