"""`stretto bench --workers`: what it compares, and that it leaves nothing behind. Never how fast anything is."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from stretto.cli.main import run
from stretto.core.errors import StrettoError
from stretto.lab.bench import peers, writer, writes
from stretto.lab.bench.against import own_side
from stretto.lab.cli.bench.workers import SYSTEMS
from waiting import alive, wait_for

SHORT = ["--pairs", "1", "--seconds", "0.2"]


def needs(peer):
    if reason := peers.missing(peer):
        pytest.skip(f"{peer}: {reason}")


@pytest.fixture
def temporary(tmp_path, monkeypatch):
    """The benchmark's directory for temporary files. No file or process may be left after the test."""
    directory = tmp_path / "temporary"
    directory.mkdir()
    monkeypatch.setenv("TMPDIR", str(directory))
    monkeypatch.setattr("tempfile.tempdir", None)
    yield directory
    wait_for(lambda: alive(directory) == [] and working_in(directory) == [], "all processes exit")
    assert list(directory.iterdir()) == []


def working_in(directory):
    """The processes that work below this directory. Redis overwrites the environment by which `alive` would find it."""
    found = []
    for link in Path("/proc").glob("[0-9]*/cwd"):
        with suppress(OSError):
            if link.readlink().is_relative_to(directory):
                found.append(link.parent.name)
    return found


def measure(name, servers):
    schedule = writes.Schedule(rounds=1, warm_up_s=0, seconds=0.2)
    return writes._measure({name: (servers, own_side())}, writes.Load(2, "processes"), schedule, lambda *_: None)


@pytest.mark.thorough
def test_every_system_is_measured_or_skipped_with_a_reason(temporary, capsys):
    assert run(["bench", "--workers", "2", "--durability", "disk", *SHORT, "--json"]) == 0
    found = json.loads(capsys.readouterr().out)
    assert found["skipped"] == {name: peers.missing(peer) for name, peer in writes.PEERS.items() if peers.missing(peer)}
    systems = found["loads"]["2 processes"]
    assert list(systems) == [name for name in SYSTEMS if name not in found["skipped"]]
    assert all(figures["caller_cpu_us"] > 0 and figures["server_cpu_us"] > 0 for figures in systems.values())


@pytest.mark.thorough
def test_threads_tasks_and_futures_are_shown(temporary, capsys):
    assert run(["bench", "--workers", "2:threads,1:tasks,5:futures", "--systems", "stretto,etcd", *SHORT]) == 0
    shown = capsys.readouterr().out
    for text in ("2 threads", "1 task", "5 futures", "skipped: it always writes to disk"):
        assert text in shown


@pytest.mark.thorough
@pytest.mark.own_python
def test_another_checkout_runs_its_own_clients_and_replicas(temporary, tmp_path, capsys):
    package, commands = tmp_path / "other/src/stretto", tmp_path / "commands"
    shutil.copytree(own_side().source / "stretto", package)
    with (package / "__init__.py").open("a") as file:
        file.write(f"import sys\nwith open({str(commands)!r}, 'a') as log: print(*sys.orig_argv, file=log)\n")
    assert run(["bench", "--workers", "1", "--systems", "unicast", "--against", str(tmp_path / "other"), *SHORT, "--json"]) == 0
    assert list(json.loads(capsys.readouterr().out)["loads"]["1 process"]) == ["unicast", "unicast (other)"]
    assert commands.read_text().count("writer.py") == 1
    assert commands.read_text().count(" replica ") == 3


@pytest.mark.thorough
def test_writes_reach_the_leader_of_etcd(temporary):
    needs("etcd")
    with ExitStack() as stack:
        servers = peers.start_etcd(stack)
        client = stack.enter_context(writer.etcd_client(int(servers.address)))
        assert client.status().leader.name == servers.address
        measure("etcd", servers)
        assert client.get("0:0")[0] == client.get("1:0")[0] == writer.VALUE


@pytest.mark.thorough
def test_a_failed_write_ends_the_benchmark(temporary):
    needs("redis")
    import redis

    with ExitStack() as stack:
        servers = peers.start_redis(stack)
        stack.enter_context(redis.Redis(writer.HOST, int(servers.address))).config_set("maxmemory", 1)
        with pytest.raises(StrettoError, match=r"redis: a write failed: .*maxmemory"):
            measure("redis", servers)


@pytest.mark.thorough
@pytest.mark.own_python
@pytest.mark.parametrize("moment", [b"\0replica\0", b"writer.py"], ids=["starting", "writing"])
def test_ctrl_c_stops_all_processes(temporary, moment):
    def has_come():
        with suppress(OSError):
            return any(moment in Path(f"/proc/{process}/cmdline").read_bytes() for process in alive(temporary))

    command = [sys.executable, "-m", "stretto", "bench", "--workers", "2", "--systems", "redis-wait,stretto", "--pairs", "1000"]
    with subprocess.Popen(command, start_new_session=True, preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL)) as bench:
        try:
            wait_for(has_come, "the process has started")
        finally:
            os.killpg(bench.pid, signal.SIGINT)
        assert bench.wait() == 130


def test_ratios_are_taken_within_rounds():
    rates = {"stretto": [10, 40, 90], "keys": [5, 40, 30], "keys (other)": [1, 8, 0], "redis": [0, 0, 0]}
    series = {name: writes._Series() for name in rates}
    for name, own in series.items():
        own.rates = rates[name]
    ratios = [figures["ratio"] and (figures["ratio"]["of"], figures["ratio"]["ratio"]) for figures in writes._figures(series).values()]
    assert ratios == [None, ("stretto", 2), ("keys", 5), None]


def test_only_writes_that_return_within_the_window_count(monkeypatch):
    monkeypatch.setattr(writer, "monotonic", iter([9, 12, 21]).__next__)
    window = writer.Window(iter(()), 10, 20)
    for called in (8, 9, 12):
        window.record(called)
    assert (window.latencies, window.outside) == ([3], [1, 9])


def test_a_missing_peer_is_named(monkeypatch, tmp_path, capsys):
    monkeypatch.setenv("PATH", str(tmp_path))
    assert run(["bench", "--workers", "1", "--systems", "redis"]) == 1
    assert "redis-server is not on the PATH" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--workers", "1,,4"], "invalid load ''"),
        (["--workers", "4:fibres"], "invalid load '4:fibres'"),
        (["--workers", "0"], "0 processes is out of range"),
        (["--workers", "5000:threads"], "use 1 to 1000"),
        (["--workers", "1", "--systems", "zookeeper"], "unknown system 'zookeeper'"),
        (["--workers", "1", "--seconds", "0"], "seconds"),
        (["--workers", "1", "--warm-up", "nan"], "warm"),
        (["--systems", "redis"], "add --workers"),
    ],
)
def test_wrong_use(arguments, message, capsys):
    assert run(["bench", *arguments]) == 2
    assert message in capsys.readouterr().err
