"""A lone dash in place of a file or a value."""

import json
import os
import subprocess
import sys
from unittest.mock import Mock

import pytest

from stretto.cli.kv import Store
from stretto.cli.main import run
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from support.hosting import patient
from support.waiting import wait_for


@pytest.mark.processes
@pytest.mark.thorough
def test_backup_passes_through_pipes_and_failures_have_an_exit_status(tmp_path):
    (temporary := tmp_path / "temporary").mkdir()
    environment = os.environ | {"TMPDIR": str(temporary), "PYTHONHASHSEED": ""}  # so that `dump` executes itself again

    def backup(*words, piped=b"", stdout=subprocess.PIPE):
        command = [sys.executable, "-m", "stretto", "backup", *words]
        options = {"cwd": cluster.directory, "env": environment, "timeout": 120}
        return subprocess.run(command, input=piped, stdout=stdout, stderr=subprocess.PIPE, check=False, **options)

    reader, writer = os.pipe()
    os.close(reader)
    cluster = LocalCluster.create(tmp_path / "cluster", patient(loopback_config(1, "adaptive", "stretto.apps.kv:KeyValueStore")))
    with cluster, open(writer, "wb") as closed_pipe:
        cluster.start()
        assert run(["kv", "put", "a", "b", "--config", str(cluster.file)]) == 0
        made, broken = backup("make", "-", "--json"), backup("make", "-", stdout=closed_pipe)
    assert (made.returncode, json.loads(made.stderr)["bytes"]) == (0, len(made.stdout))
    assert (broken.returncode, b"incomplete" in broken.stderr) == (1, True)
    assert json.loads(backup("dump", "-", piped=made.stdout).stdout) == {"container": "items", "key": "YQ==", "value": "Yg=="}
    cut = backup("verify", "-", piped=made.stdout[:-1])
    assert (cut.returncode, b"cut off" in cut.stderr) == (2, True)
    assert [*temporary.iterdir(), *cluster.directory.glob("-")] == []


@pytest.mark.processes
@pytest.mark.thorough
def test_backup_for_standard_output_does_not_outlast_a_kill(tmp_path):
    program = """
from stretto.cli.shared.pipes import output_file
with output_file("-") as file:
    file.write_bytes(bytes(10_000_000))
"""
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, env=os.environ | {"TMPDIR": str(tmp_path)}) as process:
        assert process.stdout.read(1)
        process.kill()
    wait_for(lambda: not any(tmp_path.iterdir()))


@pytest.mark.parametrize("words", ["make - --config unused.toml", "verify -", "dump -", "rescue replica-0.data - --config unused.toml"])
def test_backup_refuses_a_terminal(monkeypatch, capsys, words):
    for stream in (sys.stdin, sys.stdout):
        monkeypatch.setattr(stream, "isatty", lambda: True)
    assert run(["backup", *words.split()]) == 2
    assert "name a file" in capsys.readouterr().err


def test_backup_in_another_pipe_is_refused_with_the_reason(capsys):
    reader, writer = os.pipe()
    os.close(writer)
    with open(reader):
        assert run(["backup", "verify", f"/dev/fd/{reader}"]) == 2
    assert "is a pipe" in capsys.readouterr().err


@pytest.mark.parametrize("is_piped", [False, True])
@pytest.mark.parametrize("words", ["put key -", "append key -", "cas key old -"])
def test_kv_stores_a_dash_and_warns_of_unread_input(monkeypatch, capsys, words, is_piped):
    monkeypatch.setattr(Store, "call", call := Mock(return_value=1))
    with open(__file__ if is_piped else os.devnull) as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)
        assert run(["kv", *words.split(), "--config", "unused.toml"]) == 0
    assert call.call_args.args[-1] == b"-"
    assert ("standard input is not read" in capsys.readouterr().err) == is_piped
