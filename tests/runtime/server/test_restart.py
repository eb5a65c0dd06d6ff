"""The probe of `stretto deploy`, with a small program in place of `stretto replica`."""

import os
import sys
from types import SimpleNamespace

import msgspec
import pytest

from stretto.core.errors import StrettoError
from stretto.runtime.admin.deployment import RestartOrder
from stretto.runtime.server import restart
from support.waiting import wait_for

pytestmark = pytest.mark.processes


@pytest.fixture
def process_of(monkeypatch):
    made = []

    def make(program):
        monkeypatch.setattr(restart, "own_command", lambda: [sys.executable, "-c", program])
        made.append(restart.OwnProcess())
        return made[-1]

    yield make
    for process in made:
        process.close()


def result_of(process, nonce):
    wait_for(lambda: process.probe(nonce) is not None, "the probe ends")
    return process.probe(nonce)


def test_a_second_probe_waits_for_the_first_and_each_runs_once(process_of, tmp_path):
    runs, gate = tmp_path / "runs", tmp_path / "gate"
    process = process_of(
        f"import os, sys, time\nopen({str(runs)!r}, 'a').write('.')\nwhile not os.path.exists({str(gate)!r}): time.sleep(0.01)\n"
        """sys.stderr.write('noise\\n{"checksum": "ab", "settings": {"name": "shop"}}')"""
    )
    assert (process.probe(b"first"), process.probe(b"second")) == (None, None)
    gate.touch()
    assert [result_of(process, nonce).checksum for nonce in (b"second", b"first")] == ["ab", "ab"]
    assert runs.read_text() == ".."


@pytest.mark.parametrize(
    ("program", "error"),
    [
        ("raise SystemExit('stretto: no such module')", "no such module"),
        ("""raise SystemExit('{"event": "no database"}')""", "no database"),
        ("import os; os._exit(3)", "exited with status 3"),
        ("import signal; signal.raise_signal(signal.SIGKILL)", "Killed"),
        ("import signal; signal.raise_signal(signal.SIGALRM)", "has not ended after 60 s"),
    ],
)
def test_a_failed_probe_says_why(process_of, program, error):
    assert error in result_of(process_of(program), b"nonce").error


def test_a_probe_is_the_kernels_first_victim_and_ends_by_itself(process_of):
    program = """
import signal, types
from stretto.runtime.server.restart import OwnProcess, end_probe
from stretto.runtime.local.cluster import loopback_config
assert OwnProcess().is_probe
code = types.SimpleNamespace(checksum=f"{signal.alarm(0) > 0} {open('/proc/self/oom_score_adj').read().strip()}")
end_probe(code, loopback_config(1, "adaptive", "shop:Shop"))
"""
    assert result_of(process_of(program), b"nonce").checksum == "True 1000"


def test_only_an_order_for_this_start_is_followed(process_of):
    process, reasons = process_of(""), []
    leaving = SimpleNamespace(signal=None, begin=reasons.append)
    for order in (b"\xc1", *map(msgspec.msgpack.encode, [RestartOrder("earlier"), RestartOrder(process.nonce, accept="\0")])):
        process.follow(leaving, order, 0)
    assert (reasons, process.order) == ([], None)
    with open(os.devnull) as connection:
        process.follow(leaving, msgspec.msgpack.encode(RestartOrder(process.nonce, "2")), connection.fileno())
    process.release_command()
    assert (reasons, process.order.label) == (["deploy"], "2")


def test_a_probe_by_release_0_9_fails(monkeypatch):
    """Its deployment would restart all replicas into this release, without the consent that it has recorded."""
    monkeypatch.setenv("STRETTO_PROBE", "1")
    with pytest.raises(StrettoError, match="another release of Stretto"):
        restart.OwnProcess()
