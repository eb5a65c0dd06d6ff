"""`stretto fuzz`: what it prints, what it exits with, what its corpus keeps, and that a violation can be reproduced."""

import json
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path
from time import monotonic, sleep
from typing import Any

import pytest
from msgspec.structs import replace

from stretto.catalog import protocol_names
from stretto.cli.main import run
from stretto.lab.cli.fuzz import Limits, run_spec
from stretto.lab.fuzzing.totals import Totals
from stretto.lab.simulation.result import FoundViolation
from stretto.lab.simulation.spec import SimulationSpec
from support.forks import BESIDE_THREADS, get_context

pytestmark = BESIDE_THREADS  # the thread of the progress bar, whose locks no worker takes

SMALL = ("--replicas", "3", "--operations-per-run", "30")


@pytest.fixture(autouse=True)
def quick_workers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Workers are forks."""
    monkeypatch.setattr("stretto.lab.fuzzing.hunt.get_context", get_context)


@pytest.mark.processes
@pytest.mark.thorough
def test_a_few_random_runs(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["fuzz", "--protocol", "unreplicated", "--seed", "3", "--runs", "5", "--workers", "1", "--json"]) == 0
    totals = json.loads(capsys.readouterr().out)
    assert (totals["runs"], totals["seed"], totals["violations"]) == (5, 3, [])
    assert totals["operations"] > 0


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.thorough
def test_runs_cycle_through_all_protocols(capsys: pytest.CaptureFixture[str]) -> None:
    names = protocol_names()
    assert (
        run(["fuzz", "--protocol", "all", "--seed", "0", "--runs", str(2 * len(names)), "--workers", "1", "--operations-per-run", "50"])
        == 0
    )
    printed = " ".join(capsys.readouterr().out.split())
    assert ", ".join(names) in printed
    assert "1 replicas: 2" in printed


@pytest.mark.processes
@pytest.mark.thorough
def test_protocols_run_without_a_fault_that_they_cannot_have(capsys: pytest.CaptureFixture[str]) -> None:
    protocols = ["--protocol", "multipaxos", "--protocol", "nopaxos"]
    assert run(["fuzz", *protocols, "--faults", "member", "--runs", "2", "--operations-per-run", "30", "--workers", "1", "--json"]) == 0
    captured = capsys.readouterr()
    assert json.loads(captured.out)["runs"] == 2
    assert "without the fault member, which these protocols cannot have: nopaxos\n" in captured.err


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["--protocol", "nopaxos", "--faults", "member"], "'member' needs a protocol without sequencers"),
        (["--faults", "sequencer_restart"], "'sequencer_restart' needs sequencers, and the protocol has none"),
        (["--faults", "kill", "--durability", "memory"], "'kill' needs disks"),
        (["--faults", "fire"], "fire"),
    ],
)
def test_a_fault_that_no_protocol_can_have_is_refused(options: list[str], reason: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["fuzz", *options, "--runs", "1"]) == 2
    assert reason in capsys.readouterr().err


@pytest.mark.processes
@pytest.mark.thorough
def test_a_budget_of_operations_gives_the_same_runs_each_time(capsys: pytest.CaptureFixture[str]) -> None:
    fuzz = ["fuzz", "--protocol", "unreplicated", "--protocol", "multipaxos", "--seed", "13", "--operations", "300", "--json"]

    def totals(*options: str) -> dict[str, Any]:
        assert run([*fuzz, *options]) == 0
        printed: dict[str, Any] = json.loads(capsys.readouterr().out)
        return printed

    one, two = totals("--workers", "1"), totals("--workers", "2")
    assert one["operations"] + one["unanswered"] >= 300
    assert one["runs"] > 1
    assert [one[name] for name in ("runs", "operations", "messages")] == [two[name] for name in ("runs", "operations", "messages")]
    fixed = totals("--operations-per-run", "60")
    assert fixed["runs"] == 5
    assert totals("--operations-per-run", "60", "--runs", "2")["runs"] == 2


@pytest.mark.parametrize("limits", [Limits(float("inf"), None, 400), Limits(50, None, None), Limits(1e6, 20, 500)])
def test_the_progress_is_that_of_the_nearest_limit(limits: Limits) -> None:
    totals = Totals(["unreplicated"], "", 0, runs=10, operations=150, unanswered=50)
    assert limits.part_done(totals, 25) == 0.5


BROKEN_SERVICE = """
from stretto.core.state_machine import NullMachine

class Forked(NullMachine):
    'Every machine that is made answers differently.'
    made = 0

    def __init__(self):
        Forked.made += 1
        self.number = Forked.made

    def execute(self, operation, time_ns, entropy):
        return b'%d' % self.number, None
"""


@pytest.mark.processes
@pytest.mark.thorough
def test_violation_exits_with_1_and_is_reproducible(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "forked_service.py").write_text(BROKEN_SERVICE)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.syspath_prepend(tmp_path)
    fuzz = ["fuzz", "--service", "forked_service:Forked", "--seed", "4", "--runs", "1", "--workers", "1", "--json"]
    assert run([*fuzz, "--corpus", str(tmp_path / "corpus")]) == 1
    printed = capsys.readouterr()
    totals = json.loads(printed.out)
    (finding,) = totals["violations"]
    violation = finding["violation"]
    assert violation["kind"] in ("outcomes differ", "wrong result")
    assert violation["command"] in printed.err.replace("\n", "")
    assert "--seed 4" in finding["found_with"]
    # It is smaller than what was found, and fails in the same way, as the command and as the file in the corpus say.
    small = finding["spec"]
    assert (small["operations"], small["faults"]) == (1, [])
    assert small["replicas"] <= 5
    words = violation["command"].split()
    assert words[0] == "stretto"
    assert run([*words[1:], "--json"]) == 1
    again = json.loads(capsys.readouterr().out)["violation"]
    assert (again["kind"], again["time_ns"], again["seed"]) == (violation["kind"], violation["time_ns"], violation["seed"])
    (file,) = (tmp_path / "corpus").iterdir()
    assert file.name.startswith("failed-adaptive-")
    assert json.loads(file.read_bytes())["spec"] == small
    # Without shrinking, the corpus alone is run again.
    assert run([*fuzz, "--corpus", str(tmp_path / "corpus"), "--shrink", "0"]) == 1
    totals = json.loads(capsys.readouterr().out)
    assert [finding["spec"] for finding in totals["violations"]] == [small]


@pytest.mark.processes
@pytest.mark.thorough
def test_corpus_keeps_runs_with_new_coverage(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    fuzz = ["fuzz", "--seed", "5", *SMALL, "--workers", "1", "--corpus", str(tmp_path), "--json"]
    assert run([*fuzz, "--runs", "3"]) == 0
    reached = json.loads(capsys.readouterr().out)["features"]
    files = sorted(file.name for file in tmp_path.iterdir())
    assert files
    assert all(name.startswith("reached-adaptive-") for name in files)
    assert run([*fuzz, "--runs", f"{len(files)}"]) == 0  # the same ones, and nothing new
    assert json.loads(capsys.readouterr().out)["features"] <= reached
    assert sorted(file.name for file in tmp_path.iterdir()) == files


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("{", "is not a corpus entry: Input data was truncated"),
        (
            '{"comment": "", "spec": {"protocol": "speculative", "size": 3}}',
            "is not a corpus entry: Object contains unknown field `size`",
        ),
        ('{"comment": "", "spec": {"protocol": "speculative", "replicas": 4}}', "replicas: 4 replicas are listed"),
    ],
)
def test_invalid_corpus_is_rejected(content: str, message: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "reached.json"
    file.write_text(content)
    assert run(["fuzz", "--runs", "1", "--corpus", str(tmp_path)]) == 2
    printed = capsys.readouterr().err
    assert f"{file}: " in printed
    assert message in printed


def running(corpus: Path, start_python: Callable[..., subprocess.Popen[str]]) -> subprocess.Popen[str]:
    """A hunt that has begun. Its worker processes share its standard output, which therefore ends only with all of them."""
    process = start_python("-m", "stretto", "fuzz", *SMALL, "--seconds", "600", "--workers", "2", "--corpus", str(corpus), "--json")
    deadline = monotonic() + 60
    while not any(corpus.iterdir()) and monotonic() < deadline:
        sleep(0.05)
    return process


@pytest.mark.thorough
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_an_interrupt_ends_it_with_the_totals_so_far(
    number: signal.Signals, tmp_path: Path, start_python: Callable[..., subprocess.Popen[str]]
) -> None:
    process = running(tmp_path, start_python)
    process.send_signal(number)
    out, err = process.communicate(timeout=60)
    totals = json.loads(out)
    assert totals["runs"] > 0
    assert "interrupted" in err
    assert "Traceback" not in err
    assert process.returncode == 130


@pytest.mark.thorough
def test_a_second_interrupt_ends_it_at_once(tmp_path: Path, start_python: Callable[..., subprocess.Popen[str]]) -> None:
    process = running(tmp_path, start_python)
    process.send_signal(signal.SIGINT)
    sleep(0.05)
    process.send_signal(signal.SIGINT)
    _, err = process.communicate(timeout=60)
    assert "Traceback" not in err
    assert process.returncode in (130, -signal.SIGINT)


@pytest.mark.thorough
def test_no_worker_outlives_a_hunt_that_is_killed(tmp_path: Path, start_python: Callable[..., subprocess.Popen[str]]) -> None:
    process = running(tmp_path, start_python)
    process.kill()
    process.communicate(timeout=60)


STUCK_SERVICE = """
import contextlib, itertools, threading
from stretto.core.state_machine import NullMachine

class Loops(NullMachine):
    def execute(self, *arguments):
        while True:
            with contextlib.suppress(BaseException):
                sum(range(100))

class LoopsInC(NullMachine):
    def execute(self, *arguments):
        any(itertools.repeat(False))

class Blocks(NullMachine):
    def execute(self, *arguments):
        threading.Event().wait()
"""


@pytest.fixture
def short_limit(monkeypatch):
    monkeypatch.setattr("stretto.lab.fuzzing.hunt.limit_of", lambda spec: 1.0)


@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.parametrize("name", ["Loops", "LoopsInC", "Blocks"])
def test_a_run_that_never_ends_fails_with_its_stack_and_command(name, short_limit, tmp_path, monkeypatch, capsys):
    (tmp_path / "stuck_service.py").write_text(STUCK_SERVICE)
    monkeypatch.syspath_prepend(tmp_path)
    assert run(["fuzz", "--service", f"stuck_service:{name}", *SMALL, "--seed", "4", "--runs", "3", "--workers", "1", "--json"]) == 1
    (finding,) = json.loads(capsys.readouterr().out)["violations"]
    violation = finding["violation"]
    assert violation["kind"] == "endless run"
    assert "stuck_service.py" in violation["description"]
    assert "--seed 4 " in violation["command"]


def for_hours(spec):
    return run_spec(SimulationSpec("multipaxos", operations=10**9, fault_ns=10**15))


@pytest.mark.processes
@pytest.mark.thorough
def test_a_long_run_is_cut_short_at_the_deadline_and_is_no_failure(short_limit, monkeypatch, capsys):
    monkeypatch.setattr("stretto.lab.cli.fuzz.run_spec", for_hours)
    assert run(["fuzz", "--seconds", "0.5", "--workers", "1", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["runs"] == 0


VIOLATION = FoundViolation("no progress", "calls have not completed", 1, 3, "stretto simulate --seed 3")


def failing(spec):
    """A run with a violation. Each smaller one never ends."""
    while spec.fault_ns < 10:
        pass
    return replace(run_spec(replace(spec, operations=1, faults=(), strengths={})), spec=spec, violation=VIOLATION)


@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.parametrize("grace_s", [60, -600], ids=["a smaller run never ends", "the time is over"])
def test_a_violation_is_printed_if_its_shrinking_does_not_finish(grace_s, short_limit, monkeypatch, capsys):
    monkeypatch.setattr("stretto.lab.cli.fuzz.run_spec", failing)
    monkeypatch.setattr("stretto.lab.fuzzing.hunt._GRACE_SECONDS", grace_s)
    assert run(["fuzz", "--protocol", "unreplicated", "--seed", "3", "--runs", "1", "--seconds", "600", "--workers", "1"]) == 1
    assert VIOLATION.command in capsys.readouterr().out
