"""`stretto upgrade`: activate a newer version of the service."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

import click

from stretto.cli.asking import ask_leader, load_present
from stretto.cli.options import json_option, source_option
from stretto.cli.output import echo, print_json
from stretto.core.cluster_url import ConfigSource

if TYPE_CHECKING:
    from stretto.core.config import ClusterConfig

_PAUSE_SECONDS = 0.05


@click.command()
@source_option
@click.option("--without", multiple=True, type=click.IntRange(0), metavar="INDEX", help="Proceed without this replica; may be repeated.")
@click.option("--timeout", default=60.0, show_default=True, type=click.FloatRange(0, min_open=True), help="How long to wait, in seconds.")
@json_option
def command(source: ConfigSource, without: tuple[int, ...], timeout: float, as_json: bool) -> int:
    """Activate the newest version of the service that the replicas' code supports.

    The cluster does that by itself once all replicas support the version. Use this command to retry a failed upgrade, or to
    proceed without replicas that are down or will be replaced later. A replica whose code is older than the active version stops.
    Exit status 1 if the version is not active afterwards.
    """
    from stretto.catalog import protocol_for
    from stretto.replication.messages import Upgrade, UpgradeReply

    config = load_present(source)
    protocol_for(config)
    for index in without:
        if index >= config.n:
            raise click.UsageError(f"--without {index}: the replicas are 0 to {config.n - 1}")
    reply = asyncio.run(ask_leader(config, lambda nonce: Upgrade(nonce, without), UpgradeReply, timeout))
    members = [index for index in range(config.n) if index not in without]
    if reply.reason and _is_newest(config, reply.version, members):
        reason = ""  # already active, as after a concurrent or repeated command
    else:
        reason = reply.reason or _wait_until_active(config, reply.version, timeout)
    if as_json:
        print_json({"version": reply.version, "active": not reason, "reason": reason or None})
    elif not reason:
        echo(f"version {reply.version} is active")
    if reason:
        echo(f"stretto: {reason}", err=True)
    return 1 if reason else 0


def _is_newest(config: ClusterConfig, active: int, members: list[int]) -> bool:
    """Whether these members are a majority, and none has code for a version after the active one."""
    from stretto.runtime.admin.metrics import status_or_silent

    known: dict[str, int] = {}
    for member in members:
        known |= status_or_silent(config, member).code_versions
    return len(members) > config.n // 2 and all(known.get(str(member), active + 1) <= active for member in members)


def _wait_until_active(config: ClusterConfig, version: int, timeout_s: float) -> str:
    """Wait until a majority has executed the change. Returns why the version is not active; empty if it is.

    The change begins the leader's next view. Until a replica serves in that, a failure that it knows of is an earlier one.
    """
    from stretto.runtime.admin.metrics import status_or_silent

    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        known = [status for member in range(config.n) if (status := status_or_silent(config, member)).has_replied]
        if sum(status.version >= version for status in known) > config.n // 2:
            return ""
        view = max((status.view for status in known), default=0)
        done = [status for status in known if status.view == view and status.is_normal and not status.busy]
        if sum(status.attempted_version >= version > status.version for status in done) > config.n // 2:
            return f"the service's upgrade to version {version} failed and changed nothing; the replicas' logs say why"
        time.sleep(_PAUSE_SECONDS)
    return f"version {version} is not active after {timeout_s:g} seconds, and may still become so; see stretto status"
