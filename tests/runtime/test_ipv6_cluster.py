"""A cluster whose members and clients have separate hosts without IPv4."""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import stretto
from stretto.cli.main import run
from stretto.core.config import ClusterConfig, Member, load_config
from stretto.lab.torture.namespaces import CLIENTS, replica_port
from stretto.runtime.admin.metrics import metrics_or_none
from support.bootstrap import begin
from support.configurations import with_keys
from support.hosting import PATIENT
from support.ipv6_networks import ipv6_address, needs_ipv6, switch_to_ipv6
from support.timer_services import Alarms
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.thorough, needs_ipv6, pytest.mark.parametrize("network", [4], indirect=True)]

URL = "stretto://[fd00::2]:7000/six"
OBSERVER = "[fd00::4]:7000"


@pytest.fixture
def config(request, network, tmp_path, monkeypatch):
    """Writes cluster.toml, with keys if the parameter says so. The test runs on the clients' host."""
    switch_to_ipv6(network)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[1]), prepend=":")
    members = tuple(Member(ipv6_address(index), 7_000) for index in range(3))
    config = ClusterConfig(
        members, service="support.timer_services:Alarms", name="six", durability="disk", timeouts=PATIENT, security="none"
    )
    if request.param == "keys":
        config = with_keys(config, tmp_path)
        monkeypatch.setenv("STRETTO_KEYS", config.keys)
    Path("cluster.toml").write_text(config.to_toml())
    with network.entered(CLIENTS):
        yield config


@pytest.fixture
def start(network, config):
    """Starts a replica on the host with an index."""

    def start(index, *options):
        command = [sys.executable, "-m", "stretto", "replica", f"--at=[{ipv6_address(index)}]:7000", f"--data={index}.data", *options]
        process = running.enter_context(subprocess.Popen([*network.command(index), *command]))
        running.callback(process.kill)
        return process

    with ExitStack() as running:
        yield start


@pytest.fixture
def replicas(config, start):
    processes = [start(index) for index in range(3)]
    begin(config)
    wait_for(lambda: run(["status"]) == 0, "the cluster serves")
    return processes


def output(capsys, command, status=0):
    capsys.readouterr()
    assert run(command.split()) == status
    return "".join(capsys.readouterr())


def fragments_made(network, host):
    with network.entered(host):
        counters = dict(line.split() for line in Path("/proc/thread-self/net/snmp6").read_text().splitlines())
    return int(counters["Ip6FragCreates"])


@pytest.mark.parametrize("config", ["plain"], indirect=True)
def test_messages_of_every_size_arrive_without_fragments(network, replicas, capsys):
    with stretto.connect(URL) as cluster:
        for size in (*range(1_300, 1_500, 10), 30_000):
            cluster.service(Alarms).set_fault(1, "x" * size)
    assert "x" * 30_000 in output(capsys, f"data get faults 1 --config {URL}")
    assert [fragments_made(network, host) for host in (CLIENTS, *map(replica_port, range(3)))] == [0] * 4

    network.configure(CLIENTS, "link set eth0 mtu 1400")
    assert "set limits.max_datagram_bytes to 1372 " in output(capsys, "check", status=1)


@pytest.mark.parametrize("config", ["keys"], indirect=True)
def test_observer_replaces_a_dead_leader_and_timers_go_on(config, replicas, start, capsys):
    start(3)
    with stretto.connect(URL) as cluster:
        alarms = cluster.service(Alarms)
        alarms.start(1, 0.01)
        wait_for(alarms.history, "the timer fires")
        wait_for(lambda: f"joining    {OBSERVER}\n" in output(capsys, "member list"), "the observer has the state")
        output(capsys, f"backup make observed.backup --from {OBSERVER}")

        leader = metrics_or_none(config, 0, 60)["view"] % 3
        replace = f"member replace [{ipv6_address(leader)}]:7000"
        assert "the cluster uses IPv6" in output(capsys, f"{replace} 127.0.0.1:7000", status=2)
        replicas[leader].kill()
        alarms.cancel(1)
        output(capsys, f"{replace} {OBSERVER}")
        assert load_config(Path("cluster.toml")).places[leader] == ("fd00::4", 7_000)
        alarms.start(2, 0.01)
        wait_for(lambda: len(alarms.history()) == 2, "a timer fires among the new members")
