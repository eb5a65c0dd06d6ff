"""A version that would break old clients becomes active only at an operator's request."""

from dataclasses import replace

import msgspec
import pytest
from acting import MS
from epochs import OPERATOR, order

from stretto import Service, operation, query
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


class Counter(Till):
    @query
    def number(self) -> int: ...


class WritingCounter(Till):
    version, previous = 2, Counter

    @operation
    def number(self) -> int: ...


class RenamedCounter(Till):
    version, previous = 2, Counter

    @operation
    def next_number(self) -> int: ...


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

    def roll_out(self, service, members):
        self.service = service
        for index in members:
            self.crash(index)
            self.restart(index)
            self.run(400 * MS)

    def upgrade(self, without=()):
        """The active versions after an operator's request."""
        self.run(1_200 * MS)
        order(self.replicas[self.replicas[0].leader], OPERATOR, Upgrade(1, without))
        self.run(200 * MS)
        return {replica.state.configuration.version for replica in self.replicas}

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
    cluster.roll_out(TextTill, range(cluster.config.n))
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


def test_no_request_turns_a_query_into_an_operation():
    cluster = Cluster(Counter)
    cluster.deposit()
    leader = cluster.replicas[0].leader
    cluster.roll_out(WritingCounter, {0, 1, 2} - {leader})
    assert cluster.replicas[0].leader == leader, "its code does not know the new version"
    assert cluster.upgrade(without=(leader,)) == {1}
    cluster.roll_out(WritingCounter, [leader])
    assert (cluster.upgrade(), cluster.deposit()) == ({1}, 7)
    [warning] = cluster.warnings()
    assert "the query number becomes an operation. Give the operation another name" in warning
    cluster.roll_out(RenamedCounter, range(3))
    assert cluster.upgrade() == {2}


def test_a_cluster_that_has_such_a_version_already_restarts_with_it():
    cluster = Cluster(WritingCounter)
    cluster.deposit()
    cluster.roll_out(WritingCounter, range(3))
    assert (cluster.upgrade(), cluster.deposit(), cluster.warnings()) == ({2}, 7, [])
