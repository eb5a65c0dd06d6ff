"""The degradation `pauses` of `stretto bench --workers`."""

import json
import subprocess
from pathlib import Path

import pytest

from stretto.cli.main import run
from stretto.lab.bench import pauses
from support.waiting import wait_for


def is_stopped(process):
    return Path(f"/proc/{process.pid}/stat").read_text().rpartition(") ")[2].startswith("T")


@pytest.mark.processes
def test_a_server_that_is_paused_when_its_window_ends_goes_on(monkeypatch):
    monkeypatch.setattr(pauses, "PAUSE_S", 600)
    monkeypatch.setattr(pauses, "PAUSES_PER_S", 1_000)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as server:
        with pauses.pausing([server.pid], seed=0):
            wait_for(lambda: is_stopped(server), "the server is stopped")
        wait_for(lambda: not is_stopped(server), "the server runs")


@pytest.mark.processes
@pytest.mark.thorough
def test_the_pauses_are_in_the_tail_of_the_calls(capsys, monkeypatch):
    monkeypatch.setattr(pauses, "PAUSES_PER_S", 50)
    assert (
        run(["bench", "--workers", "1", "--rate", "200", "--systems", "multipaxos", "--pairs", "2", "--degrade", "pauses", "--json"]) == 0
    )
    found = json.loads(capsys.readouterr().out)
    assert found["pauses"]
    assert found["rows"][0]["latency_us"]["p99"] > pauses.PAUSE_S * 1e6 / 2


def test_other_degradations_are_refused(capsys):
    assert run(["bench", "--workers", "1", "--degrade", "overload"]) == 2
    assert "choose pauses" in capsys.readouterr().err
