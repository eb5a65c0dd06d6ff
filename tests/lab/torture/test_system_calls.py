"""System calls of real processes fail, and nothing ends or falls silent for it. Ordinary days are as harmless."""

import json

import pytest

from stretto.cli.main import run
from stretto.core.errors import ConfigurationError
from stretto.lab.torture.system_calls import CALLS, ERRORS, STORING, Sweep, Tried, check_tracing, kinds
from support.kinds import all_if_thorough

EACH = ["replica:recvmmsg:ENOMEM", "gateway:accept4:EMFILE", "client:recvmmsg:ENOMEM", "observer:accept4:EMFILE", "dashboard:socket:EMFILE"]
EACH += ["replica:mmap:ENOMEM", "observer:bind:ENOMEM"]


@pytest.fixture
def tracing():
    try:
        check_tracing()
    except ConfigurationError as error:
        pytest.skip(str(error))


@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.parametrize("chosen", all_if_thorough([",".join(EACH[:2]), ",".join(EACH)], ",".join(EACH[:2])))
def test_no_error_kills_or_hangs_a_process(tracing, capsys, tmp_path, monkeypatch, chosen):
    monkeypatch.chdir(tmp_path)
    assert run(["torture", "--system-calls", "--faults", chosen, "--json"]) == 0
    tried = json.loads(capsys.readouterr().out)["tried"]
    assert {each["kind"] for each in tried} == set(chosen.split(","))
    assert all(each["injected"] and each["bad"] is None for each in tried)


@pytest.mark.processes
@pytest.mark.thorough
def test_a_failed_write_of_data_may_stop_a_replica(tracing, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert run(["torture", "--system-calls", "--durability", "disk", "--faults", "replica:fdatasync:EIO", "--json"]) == 0


def test_a_cluster_that_does_not_come_back_ends_the_sweep_with_a_report(monkeypatch):
    leaders = iter([0, 1, None])
    monkeypatch.setattr(Sweep, "_leader", lambda sweep: next(leaders))
    monkeypatch.setattr(Sweep, "_try", lambda sweep, kind, leader: Tried(kind, 3, None))
    tried = list(Sweep(None, None).run(["a", "b", "c", "d"], lambda kind, done: None))
    assert tried == [Tried("a", 3, None), Tried("b", 3, "not all replicas came back into service, so 2 kinds were not tried")]


def test_kinds_are_selected_by_prefix():
    assert kinds("memory", ["client:epoll_wait", "gateway:ioctl:EINVAL"]) == ["gateway:ioctl:EINVAL", "client:epoll_wait:EINTR"]
    assert {kind.split(":")[0] for kind in kinds("memory")} == set(CALLS)
    stored = set(kinds("disk")) - set(kinds("memory"))
    assert stored == {f"replica:{call}:{error}" for call in STORING for error in ERRORS[call].split()}
    with pytest.raises(ConfigurationError, match="'replica:accept' matches no PROCESS:CALL:ERROR, such as replica:"):
        kinds("memory", ["replica:accept"])


@pytest.mark.processes
@pytest.mark.thorough
def test_routine_administration_does_not_affect_clients(capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    days = "health_checks,few_files,hung_log,log_rotation,hangup"
    assert run(["torture", "--seconds", "8", "--seed", "3", "--rate", "300", "--grace-ms", "600000", "--faults", days, "--json"]) == 0
    assert set(json.loads(capsys.readouterr().out)["faults"]) == set(days.split(","))
