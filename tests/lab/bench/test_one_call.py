"""`stretto bench --one-call` and `--many-calls`: what they compare, and that they leave nothing running. Never how fast anything is."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from stretto.cli.main import run
from stretto.lab.bench import many_calls, one_call, sampling, windows
from stretto.lab.bench.machine import is_optimised
from stretto.lab.support.children import child
from waiting import alive, wait_for

HERE = Path(__file__).parents[3]


def may_sample(directory):
    probe = ["perf", "record", "--no-buildid", "--no-buildid-cache", "--event", "cpu-clock", "--output", str(directory / "probe"), "true"]
    return shutil.which("perf") is not None and subprocess.run(probe, capture_output=True, check=False).returncode == 0


@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.release
def test_a_put_is_compared_with_the_network_and_with_other_code(capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)
    monkeypatch.setattr(one_call, "CALLS", 10)
    assert run(["bench", "--one-call", "--pairs", "2", "--against", str(HERE), "--json"]) == 0
    found = json.loads(capsys.readouterr().out)
    redis = ["SET of one Redis"] if one_call.has_redis() else []
    names = ["bare echo", *redis, "put", "await put", f"put of {HERE}"]
    assert list(found["variants"]) == names
    for index, figures in enumerate(found["variants"].values()):
        assert 0 < figures["p50_us"] <= figures["p90_us"]
        assert min(figures["caller_cpu_us"], figures["server_cpu_us"]) > 0
        assert list(figures["ratio_to"]) == names[:index]
    assert 0 <= found["variants"]["put"]["fast_path_share"] <= 1
    assert found["measured_on"]["optimised"] == is_optimised()
    wait_for(lambda: alive(tmp_path) == [], "all processes end")


@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.release
def test_many_calls_are_compared_with_other_code(capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)
    monkeypatch.setattr(many_calls, "CALLS", 100)
    monkeypatch.setattr(many_calls, "ROWS", {"on disk": many_calls.Row(4, "kv", "disk")})
    profile = ["--profile", str(tmp_path / "samples")] if may_sample(tmp_path) else []
    assert run(["bench", "--many-calls", "--pairs", "2", "--against", str(HERE), *profile]) == 0
    shown = capsys.readouterr().out
    assert ("on disk: server" in shown) == bool(profile)
    assert all(f"on disk: {figure}" in shown for figure in ("calls/s", "p99 us", "replica CPU us", "caller CPU us"))
    wait_for(lambda: alive(tmp_path) == [], "all processes end")


@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.release
def test_the_samples_of_a_loop_in_python_are_in_the_interpreter(tmp_path):
    if not may_sample(tmp_path):
        pytest.skip("perf is not installed, or may not sample")
    program = "print('ready', flush=True); input(); sum(n * n for n in range(2_000_000)); print(flush=True); input()"
    with child([sys.executable, "-c", program]) as process:
        windows.wait_until_ready("a loop", process)
        with sampling.sampled([process.pid], tmp_path / "samples"):
            windows.Variant("a loop", process, []).ask("\n")
    shares = sampling.shares(tmp_path / "samples", [process.pid])
    assert sum(shares.values()) == pytest.approx(1)
    assert max(shares, key=shares.get) == "interpreter"


@pytest.mark.parametrize(
    ("path", "part"),
    [
        ("([kernel.kallsyms])", "kernel"),
        ("(/srv/stretto/.venv/bin/python3.11)", "interpreter"),
        ("(/srv/stretto/.venv/lib/python3.11/site-packages/msgspec/_core.cpython-311-x86_64-linux-gnu.so)", "msgspec"),
        ("(/srv/stretto/src/stretto/runtime/_wire.cpython-311-x86_64-linux-gnu.so)", "Stretto's C"),
        ("(/srv/stretto/src/stretto/runtime/host/_io_loop.cpython-311-x86_64-linux-gnu.so)", "Stretto's C"),
        ("(/opt/python/lib/libcrypto.so.3)", "libcrypto"),
        ("(/opt/python/lib/libc.so.6)", "other"),
    ],
)
def test_samples_are_classified_by_file(path, part):
    assert sampling.part_of(path) == part


def test_measurement_works_without_real_time_priority(monkeypatch):
    def refuse(*_):
        raise PermissionError

    monkeypatch.setattr(os, "sched_setscheduler", refuse)
    assert not windows.may_go_ahead()
    with windows.ahead([os.getpid()]):
        pass


@pytest.mark.parametrize(
    ("options", "flags", "is_so"),
    [
        ("'--enable-optimizations' '--with-lto'", "-fprofile-use", True),
        ("'--prefix=/usr'", "", True),
        ("'--enable-shared'", "-fprofile-use", False),
    ],
)
def test_interpreter_optimisation_is_detected(monkeypatch, options, flags, is_so):
    monkeypatch.setattr("sysconfig.get_config_var", {"CONFIG_ARGS": options, "PGO_PROF_USE_FLAG": flags}.get)
    assert is_optimised() == is_so
