"""The configuration file that `stretto member` wrote last serves for every start, and for a restore."""

import json
import shutil

import pytest

import stretto
from stretto.batteries import Counters
from stretto.cli.main import run
from stretto.core.cluster_url import ClusterUrl
from stretto.runtime.admin.metrics import status_or_silent
from stretto.runtime.admin.seeds import load_source
from stretto.runtime.datadir.config_file import LAST_CONFIG
from stretto.runtime.host import bootstrap
from stretto.runtime.local.cluster import LocalCluster
from stretto.runtime.net.ports import free_ports
from support.forks import forked, outcome
from support.waiting import wait_for

pytestmark = pytest.mark.processes


class Deployment:
    """Up to five replicas, A to E, that share one configuration file."""

    def __init__(self, folder):
        self.folder, self.file, self.processes = folder, folder / "cluster.toml", {}
        self.ports = dict(zip("ABCDE", free_ports("127.0.0.1", 5), strict=True))

    def create(self, members, *, durability="disk", keys=False):
        text = f'name = "{self.folder}"\nservice = "stretto.batteries:Counters"\ndurability = "{durability}"\n'
        if keys:
            self.retry("keys", "new", "cluster.keys")
        text += 'keys = "cluster.keys"\n' if keys else 'security = "none"\n'
        text += "[timeouts]\nrequest_timeout_ms = 60000\nleader_timeout_ms = 300\nview_change_timeout_ms = 300\nrestart_wait_ms = 500\n"
        self.file.write_text(text + "".join(f'[[replicas]]\nhost = "127.0.0.1"\nport = {self.ports[name]}\n' for name in members))
        self.start(members)
        bootstrap.begin(stretto.load_config(self.file), timeout_s=100)
        self.await_status("normal")
        assert self.add(7) == 7

    def at(self, name):
        return f"127.0.0.1:{self.ports[name]}"

    def start(self, names, *options):
        for name in names:
            line = ["replica", "--at", self.at(name), "--data", name, "--log", f"{name}.log", *options]
            self.processes[name] = forked(line, cwd=self.folder)

    def kill(self, names, *, erase=False):
        for name in names:
            self.processes[name].kill()
            self.processes.pop(name).wait()
            if erase:
                shutil.rmtree(self.folder / name)

    def retry(self, *words):
        wait_for(lambda: outcome(words, self.folder)[0] == 0, f"{words} succeeds")

    def change(self, verb, names):
        self.start(names if verb == "add" else "")
        self.retry("member", verb, *map(self.at, names))

    def begin(self, *options):
        self.await_status("lost state")
        return run(["begin", "--config", str(self.file), *options])

    def await_status(self, status, *indices):
        config = stretto.load_config(self.file)
        wait_for(lambda: all(status_or_silent(config, index).status == status for index in indices or range(config.n)), status)

    def add(self, amount):
        with stretto.connect(self.file) as cluster:
            return cluster.call(Counters.add_to_counter, "calls", amount)


@pytest.fixture
def deployment(tmp_path, monkeypatch):
    monkeypatch.setattr(bootstrap, "LISTEN_S", 0.1)
    made = Deployment(tmp_path)
    yield made
    made.kill(list(made.processes))


@pytest.mark.thorough
@pytest.mark.parametrize("first_members", ["ABC", "A"])
def test_member_that_missed_two_changes_votes_under_its_new_index(deployment, first_members):
    deployment.create(first_members, keys=first_members == "ABC")
    if first_members == "A":
        deployment.change("add", "BC")
    deployment.kill("C")
    deployment.change("add", "DE")
    deployment.change("remove", "AB")
    assert deployment.add(1) == 8
    deployment.kill("ABD")  # without C there is no majority, so it cannot recover as an empty replica
    deployment.start("C")
    assert deployment.add(1) == 9


@pytest.mark.thorough
@pytest.mark.parametrize("is_recorded", [True, False], ids=["this release", "release 0.1"])
def test_data_from_before_a_change_votes_only_for_its_own_member(deployment, is_recorded):
    deployment.create("ABC", keys=not is_recorded)
    deployment.kill("C")
    if not is_recorded:
        (deployment.folder / "C" / LAST_CONFIG).unlink()
    deployment.change("add", "DE")
    deployment.kill("DE")
    assert outcome(["backup", "rescue", "C", "rescued"], deployment.folder)[0] == 0
    deployment.start("D", "--data", "C")
    assert deployment.processes["D"].wait(60) == 2
    deployment.start("C")
    assert deployment.add(1) == 8


@pytest.mark.thorough
def test_stale_copy_does_not_serve_an_epoch_that_the_file_has_ended(deployment):
    deployment.create("A")
    first = shutil.copy(deployment.file, deployment.folder / "first.toml")
    shutil.copytree(deployment.folder / "A", deployment.folder / "copy", ignore=shutil.ignore_patterns("ballast*"))
    deployment.change("add", "BC")
    deployment.kill("ABC")
    deployment.start("A", "--data", "copy")
    deployment.await_status("normal", 0)
    with stretto.connect(first, request_timeout_ms=500) as cluster, pytest.raises(stretto.ClusterUnavailable):
        cluster.call(Counters.add_to_counter, "calls", 1)


@pytest.mark.thorough
@pytest.mark.parametrize(("members", "verb", "changed"), [("A", "add", "BC"), ("ABC", "remove", "AB")])
def test_all_restart_before_any_has_entered_the_new_epoch(deployment, members, verb, changed):
    deployment.create(members)
    config = stretto.load_config(deployment.file)
    deployment.start(changed if verb == "add" else "")
    wait_for(lambda: len(status_or_silent(config, 0).joining) == 3 - config.n, "the new members wait")
    obstacles = [deployment.folder / name / "epoch" for name in "ABC"]
    for obstacle in obstacles:
        obstacle.mkdir()  # the replica exits when it tries to write this file
    wanted = "ABC" if verb == "add" else "C"
    command = ["member", verb, *map(deployment.at, changed)]

    def has_committed():
        if "command" not in deployment.processes or deployment.processes["command"].poll() is not None:
            deployment.processes["command"] = forked(command, cwd=deployment.folder)
        return deployment.processes[wanted[0]].poll() is not None

    wait_for(has_committed, "the change is committed")
    deployment.kill(list(deployment.processes))
    for obstacle in obstacles:
        obstacle.rmdir()
    settings = deployment.file.read_text().partition("[[replicas]]")[0]
    replicas = "".join(f'[[replicas]]\nhost = "127.0.0.1"\nport = {deployment.ports[name]}\n' for name in wanted)
    deployment.file.write_text(f'{settings}{replicas}[epoch]\nnumber = 1\ncluster = "{config.cluster_digest().hex()}"\n')
    deployment.start("ABC")
    assert deployment.add(1) == 8


@pytest.mark.release
@pytest.mark.thorough
@pytest.mark.parametrize(("durability", "keys"), [("disk", True), ("memory", False)])
def test_grown_cluster_is_restored_with_its_file(deployment, durability, keys):
    deployment.create("A", durability=durability, keys=keys)
    deployment.change("add", "BCDE")
    deployment.change("remove", "AB")
    deployment.retry("backup", "make", "kept")
    written = deployment.file.read_text()
    with stretto.connect(deployment.file) as running:
        assert running.call(Counters.add_to_counter, "calls", 1) == 8
        deployment.kill("ABCDE", erase=True)
        deployment.start("CDE", "--restore", "kept")
        assert deployment.begin() == 0
        with pytest.raises(stretto.ClusterReset):
            running.call(Counters.add_to_counter, "calls", 100)
        assert running.call(Counters.add_to_counter, "calls", 2) == 9
        deployment.retry("status")
        assert deployment.file.read_text() == written
        deployment.change("add", "AB")
        assert running.call(Counters.add_to_counter, "calls", 1) == 10
    assert json.loads(outcome(["member", "list", "--json"], deployment.folder)[1])["epoch"] == 3


@pytest.mark.thorough
def test_restore_spares_an_observer_with_the_last_copy(deployment):
    deployment.create("A", durability="memory")
    deployment.change("add", "BC")
    deployment.start("D")
    deployment.retry("backup", "make", "kept", "--from", deployment.at("D"))
    deployment.kill("ABC", erase=True)
    deployment.start("ABC", "--restore", "kept")
    wait_for(lambda: status_or_silent(stretto.load_config(deployment.file), 0).joining, "the observer is heard")
    assert deployment.begin() == 1
    assert deployment.begin("--lost") == 0
    assert deployment.processes["D"].wait(60) == 1


@pytest.mark.thorough
def test_empty_replicas_do_not_bootstrap_while_a_member_may_have_state(deployment):
    deployment.create("A")
    deployment.change("add", "BC")
    deployment.retry("backup", "make", "kept")
    assert deployment.add(1) == 8
    deployment.kill("AB")
    deployment.kill("C", erase=True)
    deployment.start("C", "--restore", "kept")
    deployment.await_status("lost state", 2)
    assert run(["begin", "--lost", "--timeout", "0.2", "--config", str(deployment.file)]) == 1
    deployment.start("AB")
    deployment.await_status("normal")
    assert deployment.add(1) == 9

    deployment.kill("ABC", erase=True)
    deployment.start("ABC")
    assert deployment.begin() == 1
    assert deployment.begin("--lost") == 0
    assert deployment.add(1) == 1

    deployment.kill("ABC")
    local = LocalCluster(deployment.folder)
    try:
        local.start(restore=deployment.folder / "kept")
        assert deployment.add(0) == 7
    finally:
        local.stop()


@pytest.mark.thorough
def test_client_from_before_a_restore_with_more_members_is_not_served(deployment, request):
    deployment.create("ABC")
    deployment.change("remove", "BC")
    deployment.retry("backup", "make", "kept")
    stale = stretto.connect(deployment.file)  # it would take one reply for a quorum
    request.addfinalizer(stale.close)
    assert stale.call(Counters.add_to_counter, "calls", 0) == 7
    deployment.kill("ABC", erase=True)
    with deployment.file.open("a") as file:
        file.writelines(f'[[replicas]]\nhost = "127.0.0.1"\nport = {deployment.ports[name]}\n' for name in "BC")
    deployment.start("ABC", "--restore", "kept")
    deployment.await_status("lost state")
    advice = outcome(["status"], deployment.folder)[1]
    assert deployment.begin() == 0
    for _ in range(2):  # the first call may only notice the restore
        with pytest.raises(stretto.StrettoError):
            stale.within(500).call(Counters.add_to_counter, "calls", 1)
    assert deployment.add(1) == 8
    assert "stretto begin" in advice
    assert "[epoch]" not in advice


@pytest.mark.thorough
def test_client_asks_its_seeds_when_all_members_that_it_knows_are_gone(deployment):
    deployment.create("A")
    seeds = tuple(("localhost", deployment.ports[name]) for name in "AB")
    fetched = load_source(ClusterUrl(seeds, str(deployment.folder)), 60)
    deployment.change("add", "BC")
    deployment.change("remove", "AC")
    deployment.kill("AC")
    with stretto.connect(fetched) as cluster:
        assert cluster.call(Counters.add_to_counter, "calls", 1) == 8
