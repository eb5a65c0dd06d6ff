"""Goodput of a simulated cluster under open-loop load: calls arrive at a fixed mean rate, however many are outstanding."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import pairwise
from random import Random

from stretto import catalog
from stretto.core.config import Durability, Timeouts
from stretto.lab.simulation.load import OpenLoop
from stretto.lab.simulation.run import Simulation
from stretto.lab.simulation.spec import SimulationSpec
from stretto.lab.simulation.world import Costs
from stretto.runtime.wire import MAX_BURST_MESSAGES

_SECOND_NS = 1_000_000_000
_MAX_EVENTS = 100_000_000


@dataclass(frozen=True)
class OverloadResult:
    """The figures of one run."""

    capacity: float
    """The operations a second that a replica can execute, if it does nothing else."""
    goodput: float
    """The calls a second that returned a result, in the second half of the run."""
    longest_stall_s: float
    """The longest time in which no call returned a result."""
    view_changes: int
    """The views that began under load, including reconciliations."""


def measure(
    protocol: str,
    factor: float,
    clients: int = 200,
    seed: int = 0,
    *,
    timeout_ms: float = 5_000,
    execute_ns: int = 2_000_000,
    durability: Durability = "memory",
) -> OverloadResult:
    """Offer a cluster with default settings `factor` times its capacity, for three times the calls' timeout.

    A collapse begins only when calls expire, so a shorter `timeout_ms` shows it sooner. `execute_ns` is the time of one operation. Raises
    ConfigurationError for an unknown protocol or an invalid size.
    """
    definition = catalog.protocol(protocol)
    spec = SimulationSpec(
        protocol,
        replicas=definition.max_replicas or 3,
        sequencers=definition.usual_sequencers,
        clients=clients,
        sessions=clients,
        durability=durability,
        seed=seed,
        checks=False,
        timeouts=Timeouts(request_timeout_ms=timeout_ms),
        costs=Costs(2_000, 2_000, 2_000, 1_000, execute_ns=execute_ns, burst=MAX_BURST_MESSAGES),
    )
    simulation = Simulation(spec.validate(), definition)
    world = simulation.world
    simulation.load.begin_afresh()  # every client opens a session
    world.run(spec.settle_ns, _MAX_EVENTS)

    capacity, first_view = _SECOND_NS / execute_ns, _last_view(simulation)
    began_ns, half_ns = world.now_ns, 3 * spec.timeouts.ns("request_timeout") // 2
    load = OpenLoop(world, simulation.clients, factor * capacity, Random(f"{seed}/arrivals"))
    world.run(began_ns + 2 * half_ns, _MAX_EVENTS)

    completed = sum(time_ns > began_ns + half_ns for time_ns in load.completions_ns)
    stall_ns = max(later - earlier for earlier, later in pairwise([began_ns, *load.completions_ns, world.now_ns]))
    return OverloadResult(capacity, completed * _SECOND_NS / half_ns, stall_ns / _SECOND_NS, _last_view(simulation) - first_view)


def _last_view(simulation: Simulation) -> int:
    return max(int(machine.node.view) for machine in simulation.lifecycle.replicas)
