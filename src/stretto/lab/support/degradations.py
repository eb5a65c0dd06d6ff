"""Weather: lasting adverse conditions that production systems meet. The service has to make progress in them.

Faults are healed before progress is demanded; weather is not. `stretto torture` makes it for real processes, `stretto simulate` and
`stretto fuzz` in virtual time.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from stretto.core.errors import ConfigurationError


class Degradation(NamedTuple):
    """One kind of weather: a sentence, and why it cannot be made in a simulation, or for real processes; empty if it can."""

    what: str
    not_simulated: str = ""
    not_real: str = ""


_NO_SIZES = "message size does not affect simulated delays"
_NO_ADDRESSES = "simulated nodes have no IP addresses, interfaces or host names"

DEGRADATIONS = {
    "slow_operations": Degradation("Some operations take several times `leader_timeout_ms`, on every replica."),
    "large_results": Degradation("Some results have the maximum size.", _NO_SIZES),
    "slow_disks": Degradation("Every write waits for its disk for longer than usual, on every replica."),
    "hung_disk": Degradation("The disk of one replica hangs, then resumes.", "it would be the same as the fault `pause`"),
    "slow_links": Degradation("All links are slow."),
    "deaf_to_clients": Degradation("One replica is unreachable from clients, but not from other replicas."),
    "cpu_quota": Degradation("Every replica runs for 20 ms of each 100."),
    "wrong_clocks": Degradation(
        "The wall clocks of a minority of the replicas are wrong by up to an hour.", not_real="the processes of a machine have one clock"
    ),
    "narrow_path": Degradation("Datagrams of more than 1,400 bytes are lost, though the interfaces take 1,500.", _NO_SIZES),
    "new_address": Degradation("A replica comes back with another address behind its name.", _NO_ADDRESSES),
    "new_interface": Degradation("The network interface of a replica is removed and re-created.", _NO_ADDRESSES),
    "unknown_name": Degradation("The name of one replica does not resolve, while another replica and clients start.", _NO_ADDRESSES),
}
"""Every kind of weather by its name."""


def possible_degradations(*, simulated: bool) -> tuple[str, ...]:
    """The names of the weather that can be made in a simulation, or for real processes."""
    return tuple(name for name in DEGRADATIONS if not _reason_against(name, simulated))


def check_degradations(names: Iterable[str], *, simulated: bool) -> None:
    """Raise ConfigurationError if there is no weather of one of these names, or if it cannot be made there, with the reason."""
    for name in names:
        if name not in DEGRADATIONS:
            raise ConfigurationError(f"{name!r} is not a degradation; choose from {', '.join(DEGRADATIONS)}", key="--degrade")
        if reason := _reason_against(name, simulated):
            where = "a simulation" if simulated else "torture"
            raise ConfigurationError(f"{where} does not support {name!r}: {reason}", key="--degrade")


def _reason_against(name: str, simulated: bool) -> str:
    return DEGRADATIONS[name].not_simulated if simulated else DEGRADATIONS[name].not_real
