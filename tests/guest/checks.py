"""The checks under a real kernel, which `make test-guest` runs. No other target collects this file."""

from contextlib import closing
from itertools import product

import pytest
from machine import Guest

pytestmark = [pytest.mark.thorough, pytest.mark.processes, pytest.mark.release]

FILE_SYSTEMS = ["ext4", "xfs"]
CUTS = list(product(["writing", "checkpoint"], ["fast", "slow"]))


@pytest.fixture
def guest(tmp_path):
    with closing(Guest(tmp_path)) as guest:
        yield guest


@pytest.mark.parametrize(("value_bytes", "replicas"), [(400, 1), (12_000, 3), (35_000, 1)])
def test_nothing_is_killed_at_the_memory_limit(guest, value_bytes, replicas):
    guest.run(f"memory.py {value_bytes} {replicas}")


def lost_writes(guest, options):
    """Cut the power in each way. Returns the number of acknowledged writes that the first boot with a loss lacks, or 0."""
    acknowledged = 0
    for cut in [*(f"--cut {moment} --path {path}" for moment, path in CUTS), ""]:
        script = f"power.py {options} --acknowledged {acknowledged} {cut}"
        print(script, flush=True)
        with closing(guest.boot(script, systemd=False)) as lines:
            for line in lines:
                match line.split():
                    case ["acknowledged", count]:
                        acknowledged = int(count)
                    case ["cut"]:
                        guest.cut_power()
                    case ["lost", count]:
                        print(line)
                        return int(count)
                    case _:
                        print(line, flush=True)
    assert acknowledged
    return 0


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_power_cuts_lose_no_acknowledged_write(guest, file_system):
    assert lost_writes(guest, file_system) == 0


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_power_cuts_lose_writes_without_syncs(guest, file_system):
    """The control: it shows that a cut drops the page cache, and that the check notices."""
    assert lost_writes(guest, f"{file_system} --no-syncs") > 0


def test_a_full_nfs_volume_destroys_no_data(guest):
    with closing(guest.boot("nfs.py", systemd=False)) as lines:
        for line in lines:
            print(line, flush=True)


def test_the_chart_runs_under_a_kubelet(guest):
    guest.run("chart.py")


def test_helm_upgrade_deploys_an_edit_and_fails_no_call(guest):
    guest.run("edited_chart.py")


def test_the_hook_refuses_a_loss_and_the_accepted_edit_starts(guest):
    guest.run("chart_hook.py")


def test_deployments_restart_the_replicas_within_their_systemd_units(guest):
    guest.run("deployed_units.py")
