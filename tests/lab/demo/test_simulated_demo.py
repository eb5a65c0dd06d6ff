"""`stretto demo` on a Linux that cannot run replica processes."""

import errno
import json

import pytest

from stretto import catalog
from stretto.cli.main import run
from stretto.lab.demo.load import Counter
from stretto.lab.demo.requirements import why_no_processes


def test_this_machine_runs_the_real_demo():
    assert why_no_processes(multicast=True) is None


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", [name for name in catalog.protocol_names() if name != "unreplicated"])
def test_a_kernel_without_pidfds_gets_the_whole_story_simulated(protocol, monkeypatch, capsys):
    def missing(*arguments):
        raise OSError(errno.ENOSYS, "Function not implemented")

    monkeypatch.setattr("stretto.runtime.system.pid_file._system_call", missing)
    assert run(["demo", "--protocol", protocol, "--no-comparison", "--seconds", "1", "--sessions", "2", "--json"]) == 0
    report = json.loads(capsys.readouterr().out)
    assert "Linux 5.3" in report["why_simulated"]
    assert (report["failed_calls"], report["wrong_answers"]) == (0, [])
    _, killed, _, frozen = report["phases"]
    assert killed["longest_gap_ms"] < frozen["longest_gap_ms"]


def test_a_counter_may_skip_only_the_calls_that_failed():
    counter = Counter(b"c", uncertain=1)
    assert [counter.check(number) for number in (1, 3, 5, 5)] == [None, None, "c returned 5, expected 4", "c returned 5, expected 6"]
