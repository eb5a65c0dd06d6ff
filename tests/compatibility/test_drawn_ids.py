"""A cluster of release 0.9 keeps the IDs that it has drawn from `self.random`, whichever release replays the draws."""

import json
import shutil
from contextlib import closing

import pytest
from former import RELEASES, ROOT, compiled, source_of
from mixed_cluster import MixedCluster
from msgspec.structs import replace

from stretto.core.cluster_version import CLUSTER_VERSION
from stretto.runtime.admin.health import is_whole, warned
from stretto.runtime.admin.status import ask_members, statuses_of
from stretto.runtime.local.cluster import loopback_config
from support.hosting import PATIENT
from support.waiting import wait_for

pytestmark = [pytest.mark.thorough, pytest.mark.release, pytest.mark.processes, pytest.mark.own_python]

DIRECTORIES = [f"{index}.data" for index in range(3)]
SERVICE = """
import stretto

class Tickets(stretto.Service):
    def __init__(self) -> None:
        self.ids = stretto.List[int]()

    @stretto.operation
    def issue(self) -> int:
        self.ids.append(self.random.getrandbits(62))
        return self.ids[-1]

    @stretto.query
    def all(self) -> list[int]:
        return list(self.ids)
"""
CLIENT = """
import select, sys, stretto, tickets
with stretto.connect("cluster.toml") as cluster:
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        with open("issued", "a") as file:
            file.write(f"{cluster.call(tickets.Tickets.issue)}\\n")
"""


class Cluster(MixedCluster):
    """It is too small for a regular checkpoint, so each crash replays the draws since the start."""

    def __init__(self, directory):
        (directory / "tickets.py").write_text(SERVICE)
        (directory / "issued").touch()
        super().__init__(directory, replace(loopback_config(3, "adaptive", "tickets:Tickets", durability="disk"), timeouts=PATIENT))

    def issued(self):
        return [*map(int, (self.directory / "issued").read_text().split())]

    def succeed(self, *words):
        done = self.run(ROOT, *words)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def draw_at(self, cluster_version):
        """Wait until the client has drawn more IDs, and all replicas serve at this version with equal data."""
        wanted = len(self.issued()) + 20

        def is_done():
            self.assert_running(self.processes)
            if len(self.issued()) < wanted:
                return False
            members = ask_members(self.config)
            return is_whole(warned(self.config, members)) and {each.cluster_version for each in statuses_of(members)} == {cluster_version}

        wait_for(is_done, "all replicas serve the client")

    def crash(self, releases):
        self.kill(*releases)
        for index, release in releases.items():
            self.start(index, release)

    def check_stored(self):
        """Stop the client. The cluster must have exactly the IDs that it has returned, and none twice."""
        assert self.exit_status("client") == 0, self.log("client")
        stored = json.loads(self.succeed("call", "--json", "all"))["result"]
        assert stored == self.issued()
        assert len(set(stored)) == len(stored)

    def restore_and_draw(self, backup, client_release):
        for directory in DIRECTORIES:
            shutil.rmtree(self.directory / directory)
        self.bootstrap(ROOT, "--restore", backup)
        self.spawn("client", client_release, "-c", CLIENT)
        self.draw_at(CLUSTER_VERSION)
        self.check_stored()


def test_ids_survive_a_mixed_stage_crashes_the_rise_and_restores(tmp_path, tmp_path_factory):
    old = compiled(source_of(RELEASES["0.9"], tmp_path_factory.mktemp("release")))
    with closing(Cluster(tmp_path)) as cluster:
        cluster.bootstrap(old)
        cluster.spawn("client", old, "-c", CLIENT)
        cluster.draw_at(8)
        for releases in ({0: ROOT}, {0: old, 1: ROOT, 2: ROOT}, {0: ROOT}):
            cluster.crash(releases)
            cluster.draw_at(8)

        cluster.succeed("upgrade", "--cluster")
        cluster.draw_at(CLUSTER_VERSION)
        cluster.crash({0: old})  # it meets the rise in its log
        assert cluster.exit_status(0) != 0
        assert f"cluster version {CLUSTER_VERSION} is active" in cluster.log(0)
        cluster.start(0, ROOT)
        cluster.draw_at(CLUSTER_VERSION)
        cluster.crash(dict.fromkeys(range(3), ROOT))
        cluster.draw_at(CLUSTER_VERSION)
        cluster.check_stored()

        cluster.kill(0, 1, 2)
        cluster.succeed("backup", "rescue", *DIRECTORIES, "rescued.backup")  # its restore executes the draws again
        cluster.restore_and_draw("rescued.backup", old)

        cluster.succeed("backup", "make", "made.backup")
        cluster.kill(0, 1, 2)
        cluster.restore_and_draw("made.backup", old)
