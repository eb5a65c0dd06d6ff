"""Every name stays right while a cluster of release 0.9 is upgraded and gets its first guard, and while keys are rotated."""

import json
import subprocess
import sys
from contextlib import closing

import pytest
from former import RELEASES, ROOT, running, source_of
from mixed_cluster import MixedCluster
from msgspec.structs import replace

from stretto.core.config import Timeouts
from stretto.runtime.admin.health import is_healthy, warned
from stretto.runtime.admin.status import ask_members
from stretto.runtime.local.cluster import loopback_config
from stretto.security.keys import new_keyring, write_keys
from support.waiting import wait_for

pytestmark = [pytest.mark.thorough, pytest.mark.processes, pytest.mark.own_python]

PLAIN = """
import stretto

class Cards(stretto.Service):
    def __init__(self) -> None:
        self.issued = stretto.Cell[int](0)

    @stretto.operation
    def issue(self, by: str) -> str:
        self.issued.value += 1
        self.publish("issued", by)
        return "anyone"

    @stretto.query
    def whoami(self) -> str:
        return "anyone"
"""
GUARDED = f"""{PLAIN.replace('"anyone"', "self.caller")}
    @stretto.guard
    def permits(self, method: str) -> bool:
        return self.caller == "till" or method == "whoami"
"""
CLIENT = """
import sys, stretto
from guarded_cards import Cards

with stretto.connect(sys.argv[1], request_timeout_ms=60_000) as cluster:
    cards = cluster.service(Cards)
    for line in sys.stdin:
        try:
            print(eval(line), flush=True)
        except stretto.StrettoError as error:
            print(type(error).__name__, flush=True)
"""


class Cluster(MixedCluster):
    """Three replicas with keys, and addresses for an observer and a gateway."""

    def __init__(self, directory):
        config = loopback_config(5, "adaptive", "guarded_cards:Cards")
        self.observer, self.gateway = (f"{host}:{port}" for host, port in config.places[3:])
        write_keys(keys := directory / "cluster.keys", new_keyring(), new=True)
        timeouts = Timeouts(request_timeout_ms=60_000)
        super().__init__(directory, replace(config, replicas=config.replicas[:3], durability="disk", timeouts=timeouts, keys=str(keys)))

    def install(self, source):
        (self.directory / "guarded_cards.py").write_text(source)

    def do(self, command, status=0):
        done = self.run(ROOT, *command.split())
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr

    def wait_until_whole(self):
        wait_for(lambda: is_healthy(members := ask_members(self.config), warned(self.config, members)), "all replicas serve")

    def client(self, key, release=ROOT, target="cluster.toml"):
        """Start a program with this key. Returns a function that has it evaluate an expression."""
        env = running(release) | {"STRETTO_KEYS": f"{key}.keys"}
        options = {"cwd": self.directory, "env": env, "stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        process = self.processes[f"client {len(self.processes)}"] = subprocess.Popen([sys.executable, "-c", CLIENT, target], **options)

        def evaluate(expression):
            print(expression, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        return evaluate

    def rotate(self):
        logs = {index: self.log(index).count("keys changed") for index in range(3)}
        self.do("keys rotate")
        wait_for(lambda: all(self.log(index).count("keys changed") > count for index, count in logs.items()), "the keyring is read")


@pytest.fixture
def cluster(tmp_path):
    with closing(Cluster(tmp_path)) as made:
        yield made


@pytest.mark.release
def test_names_are_right_through_an_upgrade_and_a_deployment(cluster, tmp_path_factory, monkeypatch):
    old = source_of(RELEASES["0.9"], tmp_path_factory.mktemp("release"))
    cluster.install(PLAIN)
    cluster.do("keys client till")
    cluster.do("keys client reports")
    cluster.bootstrap(source_of("2ffcaeb6", tmp_path_factory.mktemp("release")))  # at its cluster version, sessions have no names
    for index in range(3):
        cluster.stop(index)
    for index in range(3):
        cluster.start(index, old)
    cluster.wait_until_whole()
    early = cluster.client("till", old)
    for index in range(3):
        assert early("cards.issue('early')") == "anyone"
        cluster.stop(index)
        cluster.start(index, ROOT)
        cluster.wait_until_whole()
    cluster.do("upgrade --cluster")
    till, reports = cluster.client("till", old), cluster.client("reports", old)
    assert (till("cards.issue('till')"), reports("cards.issue('reports')")) == ("anyone", "anyone")

    cluster.install(GUARDED.replace("whoami", "renamed"))
    refusal = cluster.do("deploy --check", status=1)
    assert "some sessions have none" in refusal
    assert "the method whoami is gone" in refusal  # the same consent covers both
    cluster.install(GUARDED)
    cluster.do("deploy --break-clients")
    assert [each("cards.issue('till')") for each in (early, till, reports)] == ["NotActive", "till", "NotPermitted"]
    assert [each("cards.whoami()") for each in (early, till, reports)] == ["till", "till", "reports"]
    assert reports("next(cluster.subscribe(after=0))") == "NotPermitted"
    check_observer_and_gateway(cluster, monkeypatch)
    lines = [json.loads(line) for line in cluster.run(ROOT, "log", "calls", "0.data").stdout.splitlines()]
    assert [set(line) - {"position", "time", "event"} for line in lines if line.get("event") == "upgrade"] == [{"cluster_version"}]


@pytest.mark.release
def test_names_are_right_through_a_rotation(cluster):
    cluster.install(GUARDED)
    cluster.do("keys client till")
    cluster.bootstrap(ROOT)
    till = cluster.client("till")
    assert till("cards.issue('till')") == "till"
    cluster.rotate()
    cluster.rotate()
    cluster.do("keys client till --role writer --out new.keys")
    (cluster.directory / "new.keys").replace(cluster.directory / "till.keys")
    cluster.rotate()  # the running program is locked out until it has read its new key
    rotated = cluster.client("till")
    assert [each(call) for each in (till, rotated) for call in ("cards.issue('till')", "cards.whoami()")] == ["till"] * 4


def check_observer_and_gateway(cluster, monkeypatch):
    cluster.spawn("observer", ROOT, "-m", "stretto", "replica", "--at", cluster.observer, "--data", "observer.data")
    with monkeypatch.context() as patch:
        patch.setenv("STRETTO_KEYS", "reports.keys")
        cluster.spawn("gateway", ROOT, "-m", "stretto", "gateway", "--listen", cluster.gateway)
    till, reports, web = cluster.client("till"), cluster.client("reports"), cluster.client("till", target=f"http://{cluster.gateway}")
    wait_for(lambda: till("cluster.stale(max_age_s=0).call(Cards.whoami).value") == "till", "the observer replies")
    assert reports("cluster.stale(max_age_s=0).call(Cards.whoami).value") == "reports"
    wait_for(lambda: web("cards.whoami()") == "reports", "the gateway replies")
    at_observer = f"cluster.subscribe(observer={cluster.observer!r})"
    assert [reports("cluster.subscribe()"), reports(at_observer), web("cluster.subscribe()")] == ["NotPermitted"] * 3
    assert till(f"[events := {at_observer}, cards.issue('till'), next(events).value][-1]") == "till"

    def listed():
        calls = map(json.loads, cluster.run(ROOT, "log", "calls", "observer.data").stdout.splitlines())
        return [call["key"] for call in calls if call.get("method") == "issue"]

    wait_for(lambda: listed()[-1:] == ["till"], "the observer's listing has the name")
    cluster.stop("observer")
