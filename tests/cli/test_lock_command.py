"""`stretto lock`."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from stretto.core.config import ClusterConfig, Member
from stretto.lab.torture.namespaces import CLIENTS, host_address, replica_port
from stretto.runtime.admin.status import ask_members, leader_of, statuses_of
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from support.forks import outcome
from support.terminals import shell_in
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("lock")]

LOCKS = "stretto.batteries:Locks"
WITH_A_CHILD = "trap '' TERM; sleep 300 & echo $STRETTO_LOCK_TOKEN; wait"
"""A script that only SIGKILL ends. Its output ends when the whole group has."""


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    folder = tmp_path_factory.mktemp("lock")
    with LocalCluster.create(folder, loopback_config(1, "unreplicated", LOCKS)) as cluster:
        cluster.start()
        yield folder


@pytest.fixture
def locked(home, start_stretto, request):
    """Starts a script under the test's own lock."""
    return lambda script, *options: start_stretto(
        "lock", request.node.name, *options, "--", "sh", "-c", script, cwd=home, stdin=subprocess.PIPE
    )


def ended(process, text=None):
    output, errors = process.communicate(text, timeout=60)
    return process.returncode, output, errors


def test_command_gets_the_streams_and_a_rising_token(locked):
    first, second = (ended(locked("cat >&2; echo $STRETTO_LOCK_TOKEN; exit 7", "--timeout", "0"), "é\x1b[b]") for _ in range(2))
    assert first[::2] == second[::2] == (7, "é\x1b[b]")
    assert 0 < int(first[1]) < int(second[1])


def test_taken_lock_has_its_own_exit_status(locked):
    locked("echo; read line").stdout.readline()
    assert ended(locked("echo ran", "--timeout", "0")) == (75, "", "")
    status, output, errors = ended(locked("echo ran", "--timeout", "0.1"))
    assert (status, output, "is taken" in errors) == (75, "", True)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1])
def test_signal_reaches_the_command_and_the_lock_is_released(locked, number):
    process = locked("exec cat")
    print(file=process.stdin, flush=True)
    process.stdout.readline()
    process.send_signal(number)
    assert process.wait(60) == 128 + number
    assert ended(locked("true", "--timeout", "0"))[0] == 0


@pytest.mark.parametrize("name", ["HUP", "INT", "QUIT", "TERM", "USR1"])
def test_signal_spares_the_workers_of_a_daemon(locked, name):
    daemon = (
        f"import signal, subprocess; signal.signal(signal.SIG{name}, lambda *_: print(1, flush=True)); exit(subprocess.call(['cat']) != 0)"
    )
    process = locked(f'exec {sys.executable} -c "{daemon}"')
    print(file=process.stdin, flush=True)
    process.stdout.readline()
    process.send_signal(signal.Signals[f"SIG{name}"])
    assert process.stdout.readline() == "1\n"
    assert ended(process, "task") == (0, "task", "")


@pytest.mark.parametrize(("trap", "status"), [("", 143), ("trap 'exit 3' TERM;", 3)])
def test_children_get_the_signal_that_has_ended_their_shell(locked, trap, status):
    process = locked(f"{trap} (trap 'echo cleaned; exit' TERM; echo; while :; do sleep 0.05; done) & wait")
    process.stdout.readline()
    process.terminate()
    assert ended(process)[:2] == (status, "cleaned\n")


def test_orphans_are_adopted_and_reaped(locked):
    process = locked("(sleep 300 & echo $!); echo; read line")
    orphan = int(process.stdout.readline())
    process.stdout.readline()
    status = Path(f"/proc/{orphan}/status")
    assert f"PPid:\t{process.pid}\n" in status.read_text()
    os.kill(orphan, signal.SIGKILL)
    wait_for(lambda: not status.exists(), "the orphan is reaped")
    assert ended(process, "\n")[0] == 0


def catches(pid, number):
    caught = Path(f"/proc/{pid}/status").read_text().partition("SigCgt:")[2].split()[0]
    return int(caught, 16) >> (number - 1) & 1


def test_standby_survives_a_reload_and_takes_over(locked):
    holder = locked("echo; read line")
    holder.stdout.readline()
    standby = locked("echo ran; kill -HUP $$")
    wait_for(lambda: catches(standby.pid, signal.SIGUSR2), "the standby has its handlers")
    for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        standby.send_signal(number)
    ended(holder, "\n")
    assert ended(standby) == (128 + signal.SIGHUP, "ran\n", "")


def test_command_inherits_the_ignored_hangup_of_nohup(locked):
    previous = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    process = locked("kill -HUP $$; echo survived")
    signal.signal(signal.SIGHUP, previous)
    assert ended(process) == (0, "survived\n", "")


def test_children_that_outlive_the_command_are_killed(locked, monkeypatch):
    monkeypatch.setattr("stretto.cli.locked_command._LINGER_S", 0.1)
    assert ended(locked("sleep 300 &")) == (0, "", "")


@pytest.mark.parametrize(("number", "status"), [(signal.SIGKILL, -signal.SIGKILL), (signal.SIGSTOP, 69)])
def test_group_is_killed_if_the_holder_is_killed_or_stopped(locked, tmp_path, number, status):
    process = locked(f"exec 9> {tmp_path}/alive; flock 9; {WITH_A_CHILD}", "--ttl", "3" if number == signal.SIGSTOP else "1000")
    assert process.stdout.readline()
    process.send_signal(number)
    is_gone = subprocess.call(["flock", "--timeout", "60", tmp_path / "alive", "true"]) == 0
    process.send_signal(signal.SIGCONT)
    assert (is_gone, ended(process)[0]) == (True, status)


def test_group_is_killed_if_an_operator_releases_the_lock(home, locked, request):
    process = locked(WITH_A_CHILD, "--ttl", "3")
    assert outcome(["call", "release_lock", request.node.name, process.stdout.readline()], home)[0] == 0
    assert ended(process)[0] == 69


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("a -- ./missing", 127),
        ("a -- ./cluster.toml", 126),
        ("a", 2),
        ("a echo --timeout 5 x", 2),
        ("\udcff -- true", 2),
        ("a --ttl nan -- true", 2),
    ],
    ids=ascii,
)
def test_failure_is_one_line(home, line, expected):
    status, output, errors = outcome(["lock", *line.split()], home)
    assert (status, output, errors.count("\n")) == (expected, "", 1)


@pytest.mark.parametrize("service", ["stretto.apps.kv:KeyValueStore", "stretto.core.state_machine:NullMachine"])
def test_cluster_without_locks_gets_the_remedy(tmp_path, service):
    with LocalCluster.create(tmp_path, loopback_config(1, "unreplicated", service)) as cluster:
        cluster.start()
        status, output, errors = outcome(["lock", "a", "--", "echo"], tmp_path)
    assert (status, output, "combine(YourService, Locks)" in errors) == (2, "", True)


def test_command_reads_the_terminal_under_job_control(home):
    with shell_in(home) as terminal:
        terminal.type("stretto lock terminal --ttl 100 -- sed -u s/^/got-/\none\n", until="got-one")
        assert "Stopped" in terminal.type("\x1a", until="ready>")
        terminal.type("fg\ntwo\n", until="got-two")
        terminal.type("\x03", until="ready>")
        assert "status 130" in terminal.type("echo status $?\n", until="ready>")


def run_script(terminal, folder, script, until):
    (folder / "script").write_text(script)
    return terminal.type(f"bash {folder}/script\n", until=until)


@pytest.mark.parametrize("prompt", ["", "read answer;"], ids=["without the terminal", "with the terminal"])
def test_ctrl_c_stops_the_calling_script_and_releases_the_lock(home, tmp_path, prompt):
    """The child announces itself, since it would miss a signal that arrives just before the shell forks it."""
    (tmp_path / "child.py").write_text("import signal; signal.signal(2, signal.SIG_DFL); print('running', flush=True); signal.pause()")
    command = f"echo asking; {prompt} {sys.executable} {tmp_path}/child.py; true"
    script = f"stretto lock keys --ttl 100 -- sh -c '{command}'; echo next step"
    with shell_in(home) as terminal:
        run_script(terminal, tmp_path, script, until="asking")
        terminal.type("yes\n" if prompt else "", until="running")
        assert "next step" not in terminal.type("\x03", until="ready>")
        assert "status 130 0" in terminal.type("s=$?; stretto lock keys --timeout 0 -- true; echo status $s $?\n", until="ready>")


def test_ctrl_c_during_the_wait_stops_the_calling_script(home, tmp_path, locked, request):
    locked("echo; read line").stdout.readline()
    script = f"sh -c 'echo $$ is waiting; exec stretto lock {request.node.name} -- true'; echo next step"
    with shell_in(home) as terminal:
        pid = int(run_script(terminal, tmp_path, script, until="is waiting").split()[-1])
        wait_for(lambda: len(os.listdir(f"/proc/{pid}/task")) > 1, "it has connected")
        assert "next step" not in terminal.type("\x03", until="ready>")
        assert "status 130" in terminal.type("echo status $?\n", until="ready>")


def test_only_ctrl_c_that_ends_the_command_changes_the_exit_status(home, tmp_path):
    """The caller prints the status that `subprocess` reports, where a death by SIGINT is -2."""
    caller = (
        f"{sys.executable} -c 'import os, signal, sys; signal.signal(2, lambda *_: 0); print(os.spawnvp(0, \"stretto\", sys.argv[1:]))'"
    )
    commands = ["kill -INT $PPID; exec sleep 300", 'trap "exit 5" INT; echo running; while :; do sleep 0.05; done']
    script = "".join(f"echo status $({caller} stretto lock handled -- sh -c 'exec >&2; {command}')\n" for command in commands)
    with shell_in(home) as terminal:
        assert "status 130" in run_script(terminal, tmp_path, f"trap : INT\n{script}", until="running")
        assert "status 5" in terminal.type("\x03", until="ready>")


@pytest.mark.parametrize("wrapper", ["timeout 300", "timeout --foreground 300", "runuser -u root --"])
def test_prompt_behind_a_wrapper_gets_the_terminal_even_in_a_pipeline(home, tmp_path, wrapper):
    if wrapper.startswith("runuser") and (os.geteuid() or not shutil.which("runuser")):
        pytest.skip("needs root and runuser")
    with shell_in(home) as terminal:
        run_script(terminal, tmp_path, f"stretto lock prompt -- {wrapper} sh -c 'echo sure; read a; echo got-$a' | cat", until="sure")
        assert "got-yes" in terminal.type("yes\n", until="ready>")


@pytest.mark.parametrize("locks", ["stretto lock outer --", "stretto lock outer -- stretto lock inner --"], ids=["one", "nested"])
@pytest.mark.parametrize("form", ["{}", "echo $({})"], ids=["plain", "substituted"])
def test_prompt_gets_the_terminal_in_a_substitution_and_under_nested_locks(home, locks, form):
    with shell_in(home) as terminal:
        terminal.type(form.format(f"{locks} sh -c 'echo a$((1))sk >&2; read a; echo got-$a'") + "\n", until="a1sk")
        assert "got-yes" in terminal.type("yes\n", until="ready>")


def test_script_without_an_interpreter_line_runs_in_the_shell(home, tmp_path, start_stretto):
    (tmp_path / "script").write_text('echo "$1"; exit 7')
    (tmp_path / "script").chmod(0o700)
    assert ended(start_stretto("lock", "script", "--", str(tmp_path / "script"), "a b", cwd=home)) == (7, "a b\n", "")


COMPETITOR = """
exec 9> exclusive
flock --nonblock 9 || touch overlap
trap '' TERM
(until [ -e finish-$0 ] || [ -e finish-all ]; do sleep 0.1; done) &
trap 'touch terminated-$0' TERM
echo $0 $STRETTO_LOCK_TOKEN >> started
until wait; do :; done
"""
"""The kernel's lock on a file shows an overlap: it lasts until the script and its child have both exited. Both survive SIGTERM."""


@pytest.mark.thorough
@pytest.mark.parametrize("network", [8], indirect=True)
def test_five_competing_commands_never_overlap(network, tmp_path, start_stretto):
    config = ClusterConfig(tuple(Member(host_address(index), 7000) for index in range(3)), service=LOCKS, security="none").validate()
    (tmp_path / "started").touch()

    def started():
        return [tuple(map(int, line.split())) for line in (tmp_path / "started").read_text().splitlines()]

    def holder(number):
        wait_for(lambda: len(started()) > number, f"command {number} starts")
        return started()[number][0]

    with network.entered(CLIENTS), LocalCluster.create(tmp_path, config, network.command) as cluster, ExitStack() as cleanup:
        cleanup.callback((tmp_path / "finish-all").touch)
        cluster.start()
        copies = {}
        for host in range(3, 8):
            with network.entered(replica_port(host)):
                copies[host] = start_stretto("lock", "job", "--ttl", "6", "--", "sh", "-c", COMPETITOR, str(host), cwd=tmp_path)

        first = holder(0)
        cluster.kill(leader_of(config, statuses_of(ask_members(config))) or 0)
        with pytest.raises(subprocess.TimeoutExpired):  # it outlasts the lease that the killed leader has granted
            copies[first].wait(6)
        (tmp_path / f"finish-{first}").touch()

        copies[holder(1)].kill()

        cut_off = holder(2)
        network.cut("holder", [f"ip saddr {host_address(cut_off)}", f"ip daddr {host_address(cut_off)}"])
        holder(3)
        network.heal("holder")

        cleanup.close()
        statuses = [ended(copies[holder(number)])[0] for number in range(5)]
    assert not (tmp_path / "overlap").exists()
    assert statuses == [0, -signal.SIGKILL, 69, 0, 0]
    assert (tmp_path / f"terminated-{cut_off}").exists()
    tokens = [token for _, token in started()]
    assert tokens == sorted(set(tokens))
