"""The cluster version: who may raise it, from which position it applies, and how it is stored."""

from dataclasses import replace

import msgspec
import pytest
from acting import MS
from epochs import OPERATOR, join, order

from stretto import List, Service, operation
from stretto.catalog import protocol, protocol_names
from stretto.core.cluster_version import CLUSTER_VERSION, Since
from stretto.core.protocol import Backup
from stretto.replication.messages import CONFIGURATION, Configuration, Request, Upgrade
from stretto.replication.rsm.config_entries import SENTINEL_VERSION, configuration_in, encode_configuration
from stretto.replication.rsm.state import ReplicatedState
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import local
from stretto.testing.stage import Stage


class Recorder(Service):
    def __init__(self) -> None:
        self.seen = List[int]()

    @operation
    def record(self) -> list[int]:
        self.seen.append(self.__stretto_context__.cluster_version)
        return list(self.seen)


CODEC = ServiceCodec(Recorder)


class Cluster(Stage):
    """`initial`: by replica, the cluster version for which a bootstrap asks."""

    def __init__(self, name="adaptive", initial=(1, 1, 1), backup=None, durable=True):
        self.initial, self.backup = initial, backup
        super().__init__(protocol(name), protocol(name).max_replicas or 3, lambda: ServiceMachine(Recorder), durable=durable)
        self.run(50 * MS)

    def _begin(self, index, start):
        return super()._begin(index, replace(start, cluster_version=self.initial[index], backup=self.backup))

    def record(self):
        handle = self.call(self.client(), CODEC.encode("record", ()))
        self.run(100 * MS)
        return CODEC.decode("record", self.results[handle])

    def upgrade(self, without=()):
        order(self.replicas[self.replicas[0].leader], OPERATOR, Upgrade(1, without, cluster_version=2))
        self.run(100 * MS)

    def restart_each(self):
        for index in range(self.config.n):
            self.crash(index)
            self.restart(index)
            self.run(400 * MS)


def entry(configuration):
    return Request(0, CONFIGURATION, 1, 0, 0, (encode_configuration(configuration),))


def configured(*cluster_versions):
    state = ReplicatedState(ServiceMachine(Recorder), 10, 1_000)
    state.append_all([entry(Configuration(1, 10, cluster_version=version)) for version in cluster_versions])
    state.commit_up_to(state.log.last)
    return state


@pytest.mark.sampled
@pytest.mark.parametrize(("name", "durable"), [*((name, True) for name in protocol_names()), ("adaptive", False)])
def test_new_rules_apply_from_the_rise_on_and_survive_restarts(name, durable):
    cluster = Cluster(name, durable=durable)
    assert cluster.record() == [1]
    cluster.restart_each()
    cluster.upgrade()
    assert cluster.record() == [1, 2]
    cluster.restart_each()
    assert cluster.record() == [1, 2, 2]


@pytest.mark.parametrize("name", protocol_names())
def test_a_new_cluster_has_the_version_of_its_bootstrap_at_its_first_call(name):
    assert Cluster(name, (2, 2, 2)).record() == [2]


def test_a_large_state_takes_the_version_of_a_checkpoint_that_it_loads_late(monkeypatch):
    monkeypatch.setattr("stretto.replication.rsm.state._SMALL_CHUNKS", 0)
    monkeypatch.setattr("stretto.replication.rsm.checkpoint_policy._CHUNK_BYTES", 8)
    lagging = configured(1)
    for chunk in configured(1, 2).pieces():
        lagging.replay(chunk)
    result, _ = lagging.machine.execute(CODEC.encode("record", ()), 0, 0)
    assert CODEC.decode("record", result) == [2]


def test_a_cluster_without_calls_does_not_rise_when_its_last_replica_is_upgraded():
    cluster = Cluster(initial=(2, 2, 1))
    cluster.initial = (2, 2, 2)
    cluster.restart_each()
    assert cluster.record() == [1]


@pytest.mark.parametrize("version", [1, 2, Since.NUMBER_FLOOR])
def test_a_restored_cluster_rises_only_to_the_version_of_the_number_floor(version):
    original = Cluster(initial=(version,) * 3)
    original.record()
    state = original.replicas[0].state
    restored = Cluster(initial=(CLUSTER_VERSION,) * 3, backup=Backup(b"backup", state.cluster_id, state.records()))
    assert restored.record() == [version, Since.NUMBER_FLOOR]


def test_a_service_outside_a_cluster_has_the_newest_version():
    assert local(Recorder).record() == [CLUSTER_VERSION]


def test_a_member_without_support_blocks_the_rise_unless_it_is_left_out():
    cluster = Cluster()
    cluster.crash(2)
    reported = cluster.replicas[0].versions.reported
    reported[2] = msgspec.structs.replace(reported[2], known=msgspec.structs.replace(reported[2].known, cluster_version=1))
    cluster.upgrade()
    assert cluster.record() == [1]
    cluster.upgrade(without=(2,))
    assert cluster.record() == [1, 2]


def test_an_observer_without_support_cannot_become_a_member():
    cluster, address = Cluster(initial=(2, 2, 2)), ("127.0.0.1", 9_000)
    leader = cluster.replicas[0]
    join(leader, address, 1 << 41)
    reason, _ = leader.reconfiguration.change(0, (*cluster.config.places[:2], address))
    assert "cluster version 2 is active, which the release at 127.0.0.1:9000 lacks" in reason


def test_the_version_never_goes_down():
    assert configured(2, 1).configuration.cluster_version == 2


def test_a_replica_stops_at_an_entry_of_an_unknown_version():
    cluster = Cluster()
    cluster.replicas[0].view_change.configure(Configuration(1, 10, cluster_version=CLUSTER_VERSION + 1))
    cluster.run(100 * MS)
    assert "upgrade Stretto here" in cluster.ports[0].stopped


def test_a_backup_of_an_unknown_version_is_refused(monkeypatch):
    with monkeypatch.context() as later_release:
        later_release.setattr("stretto.replication.rsm.state.CLUSTER_VERSION", CLUSTER_VERSION + 1)
        state = configured(CLUSTER_VERSION + 1)
    for records in (state.records(), state.records_after(0)):
        with pytest.raises(msgspec.DecodeError, match="upgrade Stretto here"):
            configured().begin_with(bytes(16), records)


@pytest.mark.parametrize(
    ("version", "stored"), [(1, [7, 10, None, 99, None, False]), (2, [SENTINEL_VERSION, 10, None, 99, None, False, 2, 7])]
)
def test_configuration_entries_keep_their_stored_form(version, stored):
    configuration = Configuration(7, 10, max_result_bytes=99, cluster_version=version)
    assert msgspec.msgpack.decode(encode_configuration(configuration)) == stored
    assert configuration_in(entry(configuration)) == configuration
