"""`stretto lock`."""

import signal
import subprocess
from contextlib import ExitStack

import pytest

from forks import outcome
from stretto.core.config import ClusterConfig, Member
from stretto.lab.torture.namespaces import CLIENTS, host_address, replica_port
from stretto.runtime.admin.status import ask_members, leader_of, statuses_of
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from support.terminals import shell_in
from waiting import wait_for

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
