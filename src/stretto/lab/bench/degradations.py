"""What weather costs: one cluster measured in fair weather, and then in each kind of bad weather, with the same load.

The weather is that of `stretto torture`, but always equally strong, and it lasts as long as the measurement does. Overload is no weather of
the machine: it is only more sessions.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from functools import partial

from stretto import connect_async
from stretto.catalog import protocol
from stretto.core.config import ClusterConfig
from stretto.core.errors import ConfigurationError
from stretto.lab.bench.measure import Measurement, Progress, measure, refuse_the_dead
from stretto.lab.bench.plan import SERVICES, Plan
from stretto.lab.bench.report import Figures, figures_of
from stretto.lab.models import kv_torture
from stretto.lab.torture.degradations import MAKE, Scene
from stretto.lab.torture.environment import Environment, environment
from stretto.lab.torture.schedule import Period

FAIR, OVERLOAD = "fair", "overload"
NAMES = (OVERLOAD, "cpu_quota", "slow_disks", "slow_links", "deaf_to_clients")
"""The weather that can be measured: what lasts, and neither ends a replica nor needs callers of its own."""

SESSIONS = 2_000
"""Those of an overload."""

_STRENGTH = 0.41
"""From 0 to 1. Of slow disks, it makes 30 ms a sync."""

_FIRST_LEADER = 0
"""What hits one replica hits this one."""


def check_names(names: Sequence[str]) -> None:
    """Raise ConfigurationError if one of these is no weather that can be measured."""
    for name in names:
        if name not in NAMES:
            raise ConfigurationError(f"cannot measure the degradation {name!r}: choose from {', '.join(NAMES)}", key="--degrade")


def measure_in(names: Sequence[str], plan: Plan, config: ClusterConfig, progress: Progress) -> list[Figures]:
    """The figures in fair weather, and in each of these. `config`: what the cluster is like; it gets addresses of its own.

    Besides the usual ones, there are `weather`; `of_fair`, the throughput as a share of that in fair weather; and with disks `sync_ms`, the
    mean time of a sync, and `calls_per_sync`, how many calls a session made in that time.

    Raises ConfigurationError if this machine cannot make the weather, and StrettoError if a replica or client process fails.
    """
    definition, made = protocol(config.protocol), tuple(name for name in names if name != OVERLOAD)
    progress("starting replicas", None)
    with environment(
        config.protocol,
        SERVICES[plan.operation],
        config.n,
        config.durability,
        (),
        made,
        definition.usual_sequencers,
        config.order,
        definition.observer is not None,
    ) as place:
        for name, reason in place.skipped.items():
            raise ConfigurationError(f"{name} is not available on this machine: {reason}", key="--degrade")
        found: list[Figures] = []
        for name in (FAIR, *names):
            load = replace(plan, sessions=SESSIONS) if name == OVERLOAD else plan
            with _lasting(name, place) if name in made else nullcontext():
                seen = measure(load, place.cluster.config, place.cluster, partial(_tell, progress, name))
            refuse_the_dead(place.cluster, None)
            figures, sync_ms = figures_of(load, place.cluster.config, seen), _sync_ms(seen)
            throughput = figures["throughput_ops_s"]
            fair = found[0]["throughput_ops_s"] if found else throughput
            own = {
                "weather": name,
                "of_fair": throughput / fair if fair else None,
                "sync_ms": sync_ms,
                "calls_per_sync": None if sync_ms is None else throughput * sync_ms / 1e3 / load.sessions,
            }
            found.append(own | figures)
    return found


def _tell(progress: Progress, name: str, what: str, done: float | None) -> None:
    progress(f"{name}: {what}", done)


def _sync_ms(seen: Measurement) -> float | None:
    """How long a sync took on average while this was measured, in milliseconds; None if there was none."""
    seconds = syncs = 0.0
    for before, after in zip(seen.before, seen.after, strict=True):
        if before is not None and after is not None and "fsync_s" in after:
            (earlier, former), (later, latter) = ((one["fsync_s"]["sum"], one["fsync_s"]["buckets"]["+Inf"]) for one in (before, after))
            seconds, syncs = seconds + later - earlier, syncs + latter - former
    return 1e3 * seconds / syncs if syncs else None


@contextmanager
def _lasting(name: str, place: Environment) -> Iterator[None]:
    """Make this weather while in the context, from a thread of its own: a measurement does not run in an event loop."""
    begun, over = threading.Event(), threading.Event()
    connect = partial(connect_async, place.cluster.config)
    period = Period(0, name, (0,), leader=True, lasts_ns=0, strength=_STRENGTH)

    async def last() -> None:
        async with connect() as client:
            scene = Scene(place, client.execute, client.execute, connect, kv_torture)
            async with MAKE[name](scene, period, _FIRST_LEADER):
                begun.set()
                await asyncio.to_thread(over.wait)

    with ThreadPoolExecutor(1) as thread:
        made = thread.submit(asyncio.run, last())
        made.add_done_callback(lambda _: begun.set())
        try:
            begun.wait()
            if made.done():
                made.result()  # why it could not be made
            yield
        finally:
            over.set()
            made.result()
