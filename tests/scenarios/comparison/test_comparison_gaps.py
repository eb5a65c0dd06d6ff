"""The comparison of writes neither misses a difference nor reports a false one, after edits of containers and with unequal limits."""

from dataclasses import replace

import msgspec
import pytest
from acting import MS

from stretto import catalog
from stretto.core.config import Limits
from stretto.core.membership import Membership
from stretto.core.state_machine import encode
from stretto.core.write_digest import DIGEST_MASK
from stretto.replication.messages import CONFIGURATION, SEVERAL, Request
from stretto.replication.rsm.config_entries import encode_configuration
from stretto.services.service import ServiceMachine
from stretto.testing import Stage

SETTLED_NS = 400 * MS

SHOP = """\
import dataclasses, stretto

@dataclasses.dataclass
class Receipt:
    total: int

class App(stretto.Service):
    fee = 1  # stands for a data file, which no fingerprint covers

    def __init__(self) -> None:
        self.fees = stretto.Map[int, int]()
        self.receipts = stretto.List[Receipt]()
        # containers

    @stretto.operation
    def pay(self, key: int) -> None:
        self.fees[key] = self.fee
        # writes
"""
WITH_CELL = SHOP.replace("# containers", "self.last = stretto.Cell[int](self.fee)").replace("# writes", "self.last.value = key")


class Cluster(Stage):
    def __init__(self, sources, **limits):
        self._sources, self._service = sources, sources.load(SHOP)
        super().__init__(catalog.protocol("adaptive"), 3, lambda: ServiceMachine(self._service), durable=True, limits=Limits(**limits))
        self.run(SETTLED_NS)
        self.caller = self.client()
        self.pay(0)

    def _begin(self, index, start):
        return super()._begin(index, replace(start, cluster_version=6))

    def pay(self, *keys):
        calls = [self.call(self.caller, encode(("pay", key))) for key in keys]
        self.run(SETTLED_NS)
        assert [self.results.get(call) for call in calls] == [b"\xc0"] * len(keys)

    def stop(self, *indices):
        for index in indices:
            self.crash(index)
            self.ports[index].records = list(self.replicas[index].final_records())

    def start(self, source, *indices, fee=1):
        for index in indices:
            self._service = self._sources.load(source)
            self._service.fee = fee
            self.restart(index)

    @property
    def stopped(self):
        return {index: self.ports[index].stopped for index in range(3) if self.ports[index].stopped}

    def assert_agreement(self):
        """Nobody has stopped or reports a difference, and each write digest is that of the replica's data."""
        self.run(4 * SETTLED_NS)
        assert (self.stopped, [replica.writes.differences for replica in self.replicas]) == ({}, [{}] * 3)
        for state in (replica.state for replica in self.replicas):
            assert state.write_digest_at(state.log.last) == state.machine.write_digester().total() & DIGEST_MASK


def test_an_added_cell_differs_only_until_a_call_overwrites_it(sources):
    cluster = Cluster(sources)
    cluster.stop(0, 1, 2)
    for index in range(3):
        cluster.start(WITH_CELL, index, fee=index + 5)
    cluster.run(SETTLED_NS)
    assert [*cluster.replicas[0].writes.differences] == [1, 2]
    for replica in cluster.replicas:
        vars(replica.state.machine.service)["fee"] = 1
    cluster.pay(1)
    cluster.assert_agreement()


def test_an_int_that_became_a_float_is_no_difference_at_a_replica_that_lagged(sources):
    cluster = Cluster(sources)
    cluster.stop(2)
    cluster.pay(1)
    entries = cluster.replicas[0].state.log.entries(cluster.replicas[2].state.committed + 1)
    cluster.ports[2].records += entries
    cluster.stop(0, 1)
    cluster.start(SHOP.replace("Map[int, int]", "Map[int, float]"), 0, 1, 2)
    loaded, lagged = cluster.replicas[0], cluster.replicas[2]
    position = loaded.state.committed
    lagged.state.commit_up_to(position, in_view=False)
    assert lagged.state.write_digest_at(position) != loaded.state.write_digest_at(position)
    assert lagged.writes._compared(loaded.writes._own(0, (position,), asks=False)) == {}
    cluster.pay(1)
    cluster.assert_agreement()


def test_a_replica_that_gets_an_added_container_late_inherits_no_digest_without_it(sources, monkeypatch):
    monkeypatch.setattr("stretto.replication.views.view_log.ViewLog.needs_mark", False)  # the log would begin after the mark
    cluster = Cluster(sources)
    cluster.stop(0, 1, 2)
    cluster.start(SHOP, 2)
    cluster.crash(2)
    cluster.start(WITH_CELL, 0, 1)
    cluster.run(SETTLED_NS)
    late, log = cluster.replicas[2].state, cluster.replicas[0].state.log
    late.append_all(log.entries(late.log.last + 1))
    late.commit_up_to(log.last)
    cluster.ports[2].records = cluster.replicas[2].records()
    cluster.start(WITH_CELL, 2)
    cluster.assert_agreement()


def test_a_checkpoint_without_a_digest_gets_one_at_the_next_start(sources):
    cluster = Cluster(sources)
    cluster.stop(0, 1, 2)
    cluster.start(SHOP.replace("total: int", "total: int\n    tip: int = 0"), 2)
    state = cluster.replicas[2].state
    assert not state.has_write_digest
    cluster.stop(2)
    cluster.start(SHOP, 0, 1, 2)
    cluster.assert_agreement()


def test_a_difference_after_a_harmless_edit_is_not_blamed_on_missed_calls(sources):
    cluster = Cluster(sources)
    for index, fee in enumerate((1, 1, 9)):
        cluster.stop(index)
        cluster.start(SHOP + "# a comment\n", index, fee=fee)
        cluster.run(SETTLED_NS)
    cluster.pay(1)
    edit_check = cluster.replicas[2].edit_check
    assert "All run the same code" in cluster.stopped[2]
    assert edit_check.outvoted_code == edit_check.code


@pytest.mark.thorough
def test_a_replica_with_a_smaller_transfer_limit_is_still_compared(sources):
    cluster = Cluster(sources, checkpoint_operations=128)
    cluster.stop(2)
    cluster.config = msgspec.structs.replace(cluster.config, limits=msgspec.structs.replace(cluster.config.limits, max_transfer_bytes=256))
    cluster.start(SHOP, 2)
    cluster.run(SETTLED_NS)
    cluster.replicas[2].transfer.set_origin(SEVERAL)
    cluster.pay(*range(130))
    cluster.assert_agreement()
    assert cluster.replicas[2].transfer.copied_from == 2  # only equal digests confirm a copy


def test_a_copy_that_has_missed_the_digests_of_a_checkpoint_gets_them_in_reply(sources):
    """A new member may come into service only after the others have announced theirs."""
    cluster = Cluster(sources)
    late = cluster.replicas[2]
    late.transfer.set_origin(SEVERAL)
    for replica in cluster.replicas:
        replica.state.take_checkpoint()
        replica.state.checkpoints.commit(replica.state.committed, replica.state.committed)
    for replica in cluster.replicas[:2]:
        replica.outcomes.announce_checkpoint(replica.state.checkpoint, 7)
    cluster.lose()
    late.outcomes.announce_checkpoint(late.state.checkpoint, 7)
    cluster.run(10 * MS)
    assert late.transfer.copied_from == 2


def test_a_change_of_members_compares_the_states(sources):
    """A new member's state is a copy, which has no vote until then."""
    state = Cluster(sources).replicas[0].state
    state.take_checkpoint()
    state.checkpoints.commit(state.committed, state.committed)
    state.checkpoint.is_read = False
    membership = Membership(1, bytes(8), state.cluster_id, (("127.0.0.1", 7_000),), (1,), 1, state.log.last + 1, bytes(16))
    operation = encode_configuration(msgspec.structs.replace(state.configuration, membership=membership))
    state.append(Request(0, CONFIGURATION, 1, 0, 0, (operation,)))
    state.commit_up_to(state.log.last)
    assert (state.membership, state.checkpoint.is_read) == (membership, True)
