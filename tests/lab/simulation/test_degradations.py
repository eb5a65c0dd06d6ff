"""Simulated degradations: each has its effect and lasts for the whole run, and the service must make progress."""

from collections.abc import Sequence
from itertools import pairwise

import msgspec
import pytest

from stretto.core.config import Timeouts
from stretto.core.errors import ConfigurationError
from stretto.core.node import Address
from stretto.core.state_machine import NullMachine
from stretto.core.trace import Delivered, FaultBegun, Reported, TraceRecord
from stretto.lab.simulation.faults.degradations import BEGIN
from stretto.lab.simulation.result import SimulationResult
from stretto.lab.simulation.run import simulate
from stretto.lab.simulation.spec import SimulationSpec
from stretto.lab.support.degradations import possible_degradations
from stretto.protocols.multipaxos import MULTIPAXOS
from stretto.protocols.unreplicated import UNREPLICATED
from stretto.replication.views.failure_detector import FailureDetector

SPEC = SimulationSpec("multipaxos", clients=2, sessions=6, operations=150, think_ns=2_000_000, settle_ns=20_000_000_000)


def run(*degradations: str, seed: int = 1, durability: str = "memory") -> tuple[SimulationResult, list[TraceRecord]]:
    records: list[TraceRecord] = []
    spec = msgspec.structs.replace(SPEC, weather=degradations, seed=seed, durability=durability)
    return simulate(spec, MULTIPAXOS, NullMachine, trace=records.append), records


def messages(records: Sequence[TraceRecord], kind: str) -> list[Delivered]:
    return [record for record in records if isinstance(record, Delivered) and record.message["type"] == kind]


def test_every_simulated_degradation_is_implemented() -> None:
    assert set(BEGIN) == set(possible_degradations(simulated=True))


@pytest.mark.sampled
@pytest.mark.parametrize("name", [name for name in BEGIN if name != "deaf_to_clients"])
def test_every_call_completes_under_degradation(name: str) -> None:
    result, records = run(name, durability="disk")
    assert result.violation is None
    assert result.drained_ms is not None
    assert [record.fault for record in records if isinstance(record, FaultBegun)] == [name]


@pytest.mark.thorough
def test_host_sends_heartbeats_for_a_busy_replica() -> None:
    """So no view changes, though an operation takes longer than `leader_timeout_ms`."""
    for seed in range(1, 30):
        result, records = run("slow_operations", seed=seed)
        takes_ns = next(record.details["takes_ns"] for record in records if isinstance(record, FaultBegun))
        if takes_ns > 3 * Timeouts().ns("leader_timeout"):
            break
    busy = messages(records, "Busy")
    assert {record.source for record in busy} == {0, 1, 2}
    assert 100 < max(record.message["for_ms"] for record in busy) <= takes_ns / 1e6 + 1
    assert result.view_changes == 0


@pytest.mark.release
@pytest.mark.thorough
def test_views_change_without_the_watchdog(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FailureDetector, "on_busy", lambda *_: None)
    assert max(run("slow_operations", seed=seed)[0].view_changes for seed in range(1, 8)) > 1


def test_replica_unreachable_from_clients_still_receives_from_peers() -> None:
    _, records = run("deaf_to_clients")
    heard: dict[Address, int] = dict.fromkeys(range(3), 0)
    for record in messages(records, "Request"):
        heard[record.node] += 1
    [deaf] = [replica for replica, requests in heard.items() if not requests]
    assert any(record.node == deaf and record.source < 3 for record in records if isinstance(record, Delivered))


@pytest.mark.thorough
def test_degradation_is_not_healed_before_the_progress_check() -> None:
    """A single server that is unreachable from clients cannot serve. A fault would be healed in the end; a degradation is not."""
    alone = msgspec.structs.replace(SPEC, protocol="unreplicated", replicas=1, operations=20)
    deaf = simulate(msgspec.structs.replace(alone, weather=("deaf_to_clients",)), UNREPLICATED, NullMachine).violation
    assert deaf is not None
    assert deaf.kind == "no progress"
    assert simulate(msgspec.structs.replace(alone, faults=("partition",)), UNREPLICATED, NullMachine).violation is None


def test_degradations_are_validated_and_appear_in_the_command() -> None:
    spec = msgspec.structs.replace(SPEC, weather=("cpu_quota", "slow_links"))
    assert "--degrade cpu_quota,slow_links" in spec.validate().command()
    for names, reason in (
        (("hail",), "'hail' is not a degradation"),
        (("new_address",), "a simulation does not support 'new_address': simulated nodes have no IP addresses"),
        (("slow_disks",), "'slow_disks' needs disks, and there are none"),
    ):
        with pytest.raises(ConfigurationError, match=reason):
            msgspec.structs.replace(SPEC, weather=names).validate()


def test_a_quota_stops_every_replica_again_and_again() -> None:
    result, records = run("cpu_quota")
    assert result.violation is None
    times = [record.time_ns for record in records if isinstance(record, Delivered) and record.node == 0]
    assert max(later - earlier for earlier, later in pairwise(times)) >= 75_000_000
    assert not any(isinstance(record, Reported) and record.event == "stopped" for record in records)
