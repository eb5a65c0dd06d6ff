"""The log of a process: it never makes anybody wait, goes on in a new file, and says what it has lost."""

import fcntl
import json
import logging
import os
import signal
import subprocess
import sys
from concurrent.futures import Future
from pathlib import Path

import pytest

from stretto.core.errors import ConfigurationError
from stretto.runtime.server import lifecycle
from stretto.runtime.system import logs
from stretto.runtime.system.error_policy import Failures
from stretto.runtime.system.logs import JsonLine, logging_to
from support.hosting import local_config
from support.waiting import wait_for

log = logging.getLogger("stretto.test_logs")
NULL = "stretto.core.state_machine:NullMachine"


@pytest.fixture
def failures():
    return Failures(log)


def events(file):
    return [json.loads(line)["event"] for line in file.read_text().splitlines()]


def test_a_file_that_is_moved_away_is_followed_by_a_new_one(tmp_path, failures):
    file = tmp_path / "log"
    with logging_to(file, JsonLine(), failures) as lines:
        log.warning("one")
        wait_for(lambda: file.exists() and events(file) == ["one"], "the first line")
        file.rename(tmp_path / "log.1")
        lines.reopen()
        wait_for(file.exists, "the new file")
        log.warning("two")
    assert (events(tmp_path / "log.1"), events(file)) == (["one"], ["two"])


def test_logging_never_blocks_and_counts_dropped_lines(tmp_path, failures, monkeypatch):
    """Nobody reads the pipe, until the end."""
    monkeypatch.setattr(logs, "_MAX_LINES", 10)
    read, write = os.pipe()
    fcntl.fcntl(write, fcntl.F_SETPIPE_SZ, 4096)
    with logging_to(None, JsonLine(), failures) as lines:
        monkeypatch.setattr(lines, "_descriptor", write)
        for number in range(1_000):
            log.warning(f"{number} {'x' * 100}")
        lost = failures.counts["a line of the log"]
        assert 900 <= lost < 1_000
        with os.fdopen(read) as pipe:
            said = 0
            while said < lost:  # the thread may have said something of it earlier
                said += json.loads(pipe.readline()).get("lines", 0)
        assert said == lost


def test_full_disk_only_drops_log_lines(tmp_path, failures, monkeypatch):
    file = tmp_path / "log"
    with logging_to(file, JsonLine(), failures) as lines:
        monkeypatch.setattr(lines, "_write", fail)
        log.warning("lost")
        wait_for(lambda: failures.counts["a line of the log"], "the loss")
        monkeypatch.undo()
        log.warning("kept")
    assert events(file) == ["lines of the log were lost", "kept"]


def fail(line):
    raise OSError(28, "No space left on device")


def test_a_log_that_cannot_be_opened_is_refused(tmp_path, failures):
    with (
        pytest.raises(ConfigurationError, match="the log cannot be written: No such file or directory"),
        logging_to(tmp_path / "a" / "b", failures),
    ):
        pass


def test_sighup_reopens_the_log_without_stopping_the_replica(processes):
    cluster = processes(local_config(1, protocol="unreplicated", service=NULL))
    file = cluster.log(0)
    for number in range(3):
        file.rename(f"{file}.{number}")
        os.kill(cluster.children[0].pid, signal.SIGHUP)
        wait_for(file.exists, "a new file")
    assert cluster.metrics(0)["in_service"]
    assert cluster.end() == [0]
    assert events(file) == ["replica ends"]


WAITS = """
import os, time
from stretto.runtime.system.sighup import surviving_hangups

with surviving_hangups(lambda: os.write(1, b"again\\n")):
    os.write(1, b"ready\\n")
    while True:
        time.sleep(0.01)  # a signal just before `pause` would wait for the next one
"""


@pytest.mark.processes
def test_a_process_outlives_its_terminal_and_every_hangup():
    ours, theirs = os.openpty()
    process = subprocess.Popen([sys.executable, "-c", WAITS], stdin=theirs, stdout=subprocess.PIPE, text=True, cwd=Path(__file__).parent)
    assert process.stdout.readline() == "ready\n"
    process.send_signal(signal.SIGHUP)
    assert process.stdout.readline() == "again\n"
    os.close(theirs)
    os.close(ours)
    for number in (signal.SIGUSR1, signal.SIGUSR2, signal.SIGHUP):
        process.send_signal(number)
        assert process.stdout.readline() == "again\n"
    process.terminate()
    assert process.wait(60) == -signal.SIGTERM
    process.stdout.close()


def test_line_with_a_lone_surrogate_is_valid_json():
    record = logging.LogRecord("stretto", logging.INFO, "", 0, "mistake", (), None)
    record.details = {"text": "\ud800"}
    assert json.loads(JsonLine().format(record))["text"] == "\ud800"


def test_a_line_that_the_file_refuses_goes_to_standard_error(capfd):
    with logging_to("/dev/full"):
        logging.getLogger("stretto").error("the disk is full")
        told = []
        wait_for(lambda: told.append(capfd.readouterr().err) or "the disk is full\n" in "".join(told), "the line is there")


def test_out_of_memory_is_logged_without_a_traceback(caplog):
    ended = Future()
    lifecycle.fail(ended, MemoryError())
    assert "ran out of memory" in str(ended.exception())
    assert [(record.message, record.exc_info) for record in caplog.records] == [("out of memory", None)]


def test_a_named_pipe_without_a_reader_holds_up_no_start(tmp_path, capfd):
    os.mkfifo(pipe := tmp_path / "pipe")
    log, failures = logging.getLogger("stretto.test"), Failures(logging.getLogger("stretto.test"))
    with logging_to(pipe, failures=failures):
        log.error("early")
        wait_for(lambda: failures.counts["a line of the log"], "the line has found no reader")
        reader = os.open(pipe, os.O_RDWR)
        log.error("late")
    with open(reader) as lines:
        assert [lines.readline(), lines.readline()] == ["lines of the log were lost\n", "late\n"]


@pytest.mark.parametrize("command", ["replica --index 0", "sequencer --index 0", "dashboard", "redis"])
def test_starting_server_survives_sighup(tmp_path, command, start_stretto):
    os.mkfifo(file := tmp_path / "cluster.toml")
    process = start_stretto(*command.split(), "--config", str(file))
    with file.open("w") as configuration:  # the process waits for it
        process.send_signal(signal.SIGHUP)
        configuration.write("no configuration")
    assert process.wait(60) == 2


def test_a_log_that_may_not_be_written_holds_up_no_start(tmp_path, capfd, monkeypatch):
    def refuse(file):
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr(logs, "_opened", refuse)
    with logging_to(tmp_path / "log"):
        logging.getLogger("stretto.test").error("it serves")
    assert capfd.readouterr().err.splitlines() == [
        f"stretto: {tmp_path}/log: the log cannot be written for now, and goes to standard error: Permission denied",
        "it serves",
    ]


def test_a_line_after_a_torn_one_stands_alone(tmp_path, monkeypatch):
    write, sizes = os.write, iter([3, None])

    def short(descriptor, data):
        size = next(sizes, len(data)) if bytes(data) in (b"first\n", b"st\n") else len(data)
        if size is None:
            raise OSError(28, "No space left on device")
        return write(descriptor, data[:size])

    monkeypatch.setattr(os, "write", short)
    with logging_to(tmp_path / "log"):
        logging.getLogger("stretto.test").error("first")
        logging.getLogger("stretto.test").error("second")
        wait_for(lambda: "second" in (tmp_path / "log").read_text(), "the second line is written")
    assert (tmp_path / "log").read_text().splitlines() == ["fir", "lines of the log were lost", "second"]
