"""A version that would break old clients becomes active only at an operator's request."""

from dataclasses import replace

import msgspec
import pytest
from acting import MS
from epochs import OPERATOR, order

from stretto import Service, operation
from stretto.catalog import protocol
from stretto.core.protocol import Backup
from stretto.replication.messages import Upgrade
from stretto.runtime.admin.health import is_whole, warned
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing.stage import Stage


class Till(Service):
    @operation
    def deposit(self, cents: int) -> int:
        return cents


class TextTill(Service):
    version, previous = 2, Till

    @operation
    def deposit(self, cents: int) -> str:
        return str(cents)


class Cluster(Stage):
    def __init__(self, service, name="adaptive", backup=None):
        self.service, self.backup = service, backup
        super().__init__(protocol(name), protocol(name).max_replicas or 3, lambda: ServiceMachine(self.service), durable=True)
        self.run(200 * MS)

    def _begin(self, index, start):
        return super()._begin(index, replace(start, backup=self.backup))

    def deposit(self):
        """The result of an old client's call, as it is sent."""
        handle = self.call(self.client(), ServiceCodec(Till).encode("deposit", (7,)))
        self.run(100 * MS)
        return msgspec.msgpack.decode(self.results[handle])

    def warnings(self):
        found = warned(self.config, [{"state": "running", "metrics": replica.metrics()} for replica in self.replicas])
        assert is_whole(found), "a rollout must be able to go on"
        return [text for _, text in found if "stretto upgrade" in text and "--cluster" not in text]

    def check_held_until_requested(self):
        self.run(1_200 * MS)
        assert self.deposit() == 7
        [warning] = self.warnings()
        assert "go wrong: the result: int becomes str (in deposit)" in warning
        order(self.replicas[self.replicas[0].leader], OPERATOR, Upgrade(1, ()))
        self.run(200 * MS)
        assert (self.deposit(), self.warnings()) == ("7", [])


@pytest.mark.parametrize("name", ["adaptive", "unreplicated"])
def test_a_rollout_holds_a_breaking_version_back(name):
    cluster = Cluster(Till, name)
    cluster.deposit()
    cluster.service = TextTill
    for index in range(cluster.config.n):
        cluster.crash(index)
        cluster.restart(index)
        cluster.run(400 * MS)
    cluster.check_held_until_requested()


def test_a_restore_holds_a_breaking_version_back():
    """The clients of the previous cluster may keep running."""
    previous = Cluster(Till)
    previous.deposit()
    state = previous.replicas[0].state
    Cluster(TextTill, backup=Backup(b"backup", state.cluster_id, state.records())).check_held_until_requested()


def test_a_new_cluster_begins_with_a_breaking_version():
    cluster = Cluster(TextTill)
    assert (cluster.deposit(), cluster.warnings()) == ("7", [])
