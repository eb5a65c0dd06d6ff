"""Fixed seeds of `stretto fuzz` for the default protocol, with services whose histories are checked against a model."""

import pytest

from stretto import catalog
from stretto.core.config import DEFAULT_PROTOCOL
from stretto.lab.cli.fuzz import run_spec
from stretto.lab.fuzzing.swarm import DRAW_ALL, Fixed, draw_spec

pytestmark = pytest.mark.thorough

ROLL_OUT = Fixed(
    replicas=3,
    operations=300,
    faults=("roll_out", "restart", "loss", "reordering", "restore"),
    settings={"limits.checkpoint_operations": "12", "keys": "10", "think_ns": "50000000", "fault_ns": "1000000000"},
)
"""Runs that last long enough for all replicas to get the next version of the service."""


def fuzz(service, seed, fixed=DRAW_ALL):
    spec = draw_spec(DEFAULT_PROTOCOL, service, seed, fixed=fixed, has_deadlines=catalog.protocol(DEFAULT_PROTOCOL).has_deadlines)
    assert run_spec(spec).violation is None, f"replay it with: {spec.command()}"


@pytest.mark.grid(in_ci=15)
@pytest.mark.parametrize("seed", range(60))
def test_key_value_store_stays_linearizable_under_random_faults(seed):
    fuzz("stretto.apps.kv:KeyValueStore", seed)


@pytest.mark.parametrize("seed", range(6))
def test_dataclasses_stay_linearizable_under_random_faults_and_upgrades(seed):
    fuzz("stretto.lab.models.orders:Orders", seed, ROLL_OUT if seed % 2 else DRAW_ALL)
