"""The commands of the how-to pages for operators, with real processes. Several pages share a cluster, to save time."""

import json
import os
import pty
import shutil
from pathlib import Path

import pytest
from manual_machines import SUBNET, Machines, blocks, commands

from stretto.core.config import load_config
from stretto.runtime.local.cluster import LocalCluster
from stretto.security.keys import read_keyring
from support.waiting import wait_for

pytestmark = [pytest.mark.thorough, pytest.mark.parametrize("network", [5], indirect=True)]


@pytest.fixture
def machines(network, tmp_path, start_stretto, monkeypatch):
    for name, value in {
        "checkup.measuring._SYNC_SECONDS": 0.2,
        "checkup.check._PAUSE_S": 0.05,
        "runtime.host.bootstrap.LISTEN_S": 0.1,
        "runtime.host.network_monitor._LOOKUPS_NS": 200_000_000,  # also how often key files are reread
    }.items():
        monkeypatch.setattr(f"stretto.{name}", value)
    return Machines(network, tmp_path, start_stretto)


def deploy(machines):
    [config] = blocks("deploy", "toml")
    (machines.directory / "cluster.toml").write_text(machines.localise(config))
    *start, check, status, put, get = commands("deploy#Start the cluster")
    machines.run(*start)

    def finds_only_timeouts():
        """A busy machine explains those."""
        exit_status, output = machines.attempt(1, check)
        findings = [line for line in output.splitlines() if line.startswith("- ")]
        assert exit_status == bool(findings)
        return all("set timeouts." in line for line in findings)

    wait_for(finds_only_timeouts, "the check passes")
    assert machines.run(status, put, get) == "hello\n"


def enable_metrics_by_rolling_restart(machines):
    with (machines.directory / "cluster.toml").open("a") as config:
        config.writelines(blocks("monitor", "toml"))
    for machine in machines.members():
        for command in commands("rolling-restart"):
            machines.run_on(machine, command)
    machines.follow("monitor")
    shown = blocks("monitor", "console")[0].splitlines()[1]
    assert machines.run("stretto status").splitlines()[0].split() == shown.split()


def change_keyring(machines, command):
    machines.run(command)
    fingerprint = read_keyring(machines.directory / "cluster.keys").fingerprint
    wait_for(lambda: machines.run("stretto status --json").count(f'"{fingerprint}"') == 3, "all members read the keyring")
    wait_for(lambda: "keys changed" in machines.log(1).read_text(), "the change is logged")


def manage_keys(machines):
    assert machines.follow("keys#Give a program a key") == "hello\n"
    revoke, show = commands("keys#Revoke a key")
    change_keyring(machines, revoke)
    assert "revoked: shop" in machines.run(show)
    add, use, *renew_client, remove, get = commands("keys#Rotate all keys")
    change_keyring(machines, add)
    change_keyring(machines, use)
    machines.run(*renew_client)
    change_keyring(machines, remove)
    assert machines.run(get) == "hello\n"


def undo_a_mistake(machines):
    machines.run("stretto keys client cron", "STRETTO_KEYS=cron.keys stretto kv delete greeting")
    find, *repair = commands("undo-a-mistake#Repair the running cluster")
    find = find.replace("2027-01-05", "2020-01-05")
    wait_for(lambda: machines.attempt(1, find)[0] == 0, "the commit is stored")
    [mistake] = (json.loads(line) for line in machines.run(find).splitlines() if '"cron"' in line)
    shown = json.loads(blocks("undo-a-mistake", "json")[0])
    assert mistake == shown | {name: mistake[name] for name in ("position", "time")}
    position = str(mistake["position"])
    rewind, dump, *write_back = (command.replace("744", position) for command in repair)
    assert json.loads(machines.run(rewind, dump)) == {"container": "items", "key": "Z3JlZXRpbmc=", "value": "aGVsbG8="}
    assert machines.run(*write_back) == "hello\n"
    stop, later = commands("undo-a-mistake#Go back entirely")
    listing = machines.run(stop, later.replace("744", position).removesuffix(" > later.jsonl"))
    assert '"value":"aGVsbG8="},"result":null}' in listing
    machines.run(stop.replace(" stop ", " start "), "stretto status")
    assert "history since " in machines.run("stretto status")


def repair_damaged_data(machines):
    stop, verify, *repair = commands("disks#Repair damaged data")
    machines.run(stop, verify)
    with max(machines.data(3).glob("checkpoint-*")).open("r+b") as checkpoint:
        checkpoint.seek(100)
        checkpoint.write(b"damage")
    status, output = machines.attempt(3, verify.partition("#")[0])
    assert (status, "corrupt" in output) == (1, True)
    machines.run(*repair)


def change_members(machines):
    machines.follow("replace-a-member#Add an observer")
    machines.follow("undo-a-mistake#Keep a copy at another site")
    assert "aGVsbG8=" in machines.run("stretto backup dump last.backup")
    machines.run("rm observed.backup")
    wait_for(lambda: f"{SUBNET}4:" not in machines.run("stretto member list"), "the members have forgotten the stopped observer")
    machines.follow("replace-a-member#Add an observer")
    start, wait, *_ = commands("replace-a-member#Replace a member")
    machines.run(*(command.replace("10.0.0.4", "10.0.0.5") for command in (start, wait)))
    add, remove = commands("replace-a-member#Add or remove members")
    machines.run(add)
    assert sorted(machines.members()) == [1, 2, 3, 4, 5]
    machines.run(remove)
    for machine in (4, 5):
        assert machines.replicas.pop(machine).wait(60) == 0
        shutil.rmtree(machines.data(machine))
    machines.crash(2)
    assert f"{SUBNET}4:7000" in machines.follow("replace-a-member#Replace a member")
    assert sorted(machines.members()) == [1, 3, 4]


def restore(machines, backup):
    """Return the restored greeting."""
    machines.unit_file += blocks("back-up", "ini")[0].replace("orders.backup", backup)
    return machines.run(*(command.replace("orders.backup", backup) for command in commands("back-up#Restore a backup")))


def recover_from_quorum_loss(machines):
    machines.run("stretto kv put greeting rescued")
    wait_for(lambda: any(b"rescued" in log.read_bytes() for log in machines.data(1).glob("*.seg")), "the survivor has the write")
    machines.crash(3)
    machines.crash(4)
    status, output = machines.attempt(1, "stretto status")
    assert (status, "no call completes" in output) == (1, True)
    from_process, from_directory, verify = commands("quorum-loss")
    machines.run(from_process, verify, "rm rescued.backup")
    machines.crash(1)
    machines.run(from_directory, verify)
    assert restore(machines, "rescued.backup") == "rescued\n"


@pytest.mark.release
@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_pages_from_deployment_to_quorum_loss(machines):
    deploy(machines)
    enable_metrics_by_rolling_restart(machines)
    manage_keys(machines)
    undo_a_mistake(machines)
    machines.follow("overload")
    machines.follow("disks#Free a full disk")
    machines.follow("../reference/file-formats")
    repair_damaged_data(machines)
    change_members(machines)
    machines.follow("back-up#Make a backup")
    machines.run("stretto kv put greeting lost")
    assert restore(machines, "orders.backup") == "hello\n"
    recover_from_quorum_loss(machines)
    sizing = [command for command in commands("capacity") if command not in commands("capacity#Split a full cluster")]  # see test_split.py
    machines.run(*(command.replace("--seconds 10", "--seconds 0.2 --warm-up 0") for command in sizing))


@pytest.fixture
def one_machine(machines):
    yield machines
    LocalCluster(machines.directory).stop()


def test_replace_restore_and_skip_on_one_machine(one_machine):
    machines = one_machine
    shutil.copy(Path(__file__).parents[1] / "support/endless_services.py", machines.directory)
    machines.run("stretto cluster init --service endless_services:Endless --durability disk", "stretto cluster up", "stretto call add 5")

    old = load_config(machines.directory / "cluster.toml").replicas[1]
    start, wait, replace, up, status = commands("replace-a-member#On one machine")
    new = machines.start(1, start)
    machines.run(wait, replace.replace("127.0.0.1:7002", f"{old.host}:{old.port}"))
    new.terminate()
    new.communicate(timeout=60)
    assert "127.0.0.1:7004" in machines.run(up, status)
    shutil.rmtree(machines.directory / "new.data")

    machines.follow("back-up#Make a backup")
    machines.run("stretto call add 1")
    machines.follow("back-up#Restore on one machine")

    machines.start(1, "stretto call wait")
    wait_for(lambda: "busy for" in machines.attempt(1, "stretto status")[1], "the operation blocks the replicas")
    skip, status = commands("troubleshoot#Skip an operation that never ends")
    keyboard, terminal = pty.openpty()
    with os.fdopen(keyboard, "w") as keys, os.fdopen(terminal) as stdin:
        print("y", file=keys, flush=True)
        assert machines.attempt(1, skip, stdin=stdin)[0] == 0
    assert json.loads(machines.run(status, "stretto call add 0")) == 5
