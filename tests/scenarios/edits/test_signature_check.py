"""While no code is named, a replica whose types differ from those of a serving majority is refused before it logs a call."""

import pytest

from stretto import catalog
from stretto.core.protocol import Start
from stretto.replication.edits.signature_check import describe_difference
from stretto.replication.group import Status
from stretto.replication.messages import GetWritten, Request, WrittenReply
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import Stage
from support.edited_records import source_of, with_field

SETTLED_NS = 300_000_000
PLAIN = source_of("struct")
NOTED = with_field(PLAIN, 'note: str = ""')


@pytest.fixture(autouse=True)
def _at_version_8(monkeypatch):
    """The last one that names no code."""
    monkeypatch.setattr("stretto.testing.stage.BOOTSTRAP", Start(bootstrap=True, cluster_version=8))


class Cluster(Stage):
    """A cluster on disk whose replica 2 is down, and has missed calls that return a record."""

    def __init__(self, sources, protocol="adaptive"):
        self._sources, self._service = sources, sources.load(PLAIN)
        self._codec = ServiceCodec(self._service)
        super().__init__(catalog.protocol(protocol), 3, lambda: ServiceMachine(self._service), durable=True)
        self.caller = self.client()
        self.do("make", 1)
        self.stop(2)
        self.do("make", 2)
        self.do("take", 2)

    def do(self, method, key):
        handle = self.call(self.caller, self._codec.encode(method, (key,)))
        self.run(SETTLED_NS)
        return self._codec.decode(method, self.results[handle])

    def stop(self, *indices):
        for index in indices:
            self.crash(index)
            self.ports[index].records = list(self.replicas[index].final_records())

    def start(self, source, *indices):
        self._service = self._sources.load(source)
        for index in indices:
            records = list(self.ports[index].records)
            self._begin_again(index, Start(records=records, written=1 << 40 if records else None))
        self.run(SETTLED_NS)

    def assert_all_serve(self):
        self.do("make", 3)
        assert [self.ports[index].stopped for index in range(3)] == [None] * 3
        assert len({replica.state.machine.snapshot() for replica in self.replicas}) == 1


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", [name for name in catalog.protocol_names() if name != "unreplicated"])
@pytest.mark.parametrize("has_data", [True, False])
def test_edited_replica_stores_nothing_and_starts_again_with_the_old_code(sources, protocol, has_data):
    cluster = Cluster(sources, protocol)
    if not has_data:
        cluster.ports[2].records = []
    records = list(cluster.ports[2].records)
    cluster.start(NOTED, 2)
    assert "note: str = ..." in cluster.ports[2].stopped
    assert cluster.ports[2].records == records
    cluster.start(PLAIN, 2)
    cluster.assert_all_serve()


@pytest.mark.thorough
def test_edited_replica_waits_while_too_few_peers_run_to_decide(sources):
    cluster = Cluster(sources)
    cluster.stop(1)
    cluster.start(NOTED, 2)
    cluster.run(100 * cluster.config.timeouts.ns("retransmit"))
    assert cluster.replicas[2].group.status is Status.RESUMING
    assert any(event == "code differs" and "note: str" in details["reason"] for _, event, details in cluster.reports)
    cluster.start(PLAIN, 1)
    cluster.run(cluster.config.timeouts.ns("restart_wait") + 5 * SETTLED_NS)  # replica 1 is doubted, and lacks a third vote
    assert "code differs" in cluster.ports[2].stopped
    assert not any(isinstance(record, Request) for record in cluster.ports[2].records)


@pytest.mark.thorough
def test_first_edited_replica_goes_on_when_the_others_get_the_edit(sources):
    """They have the old code when it asks, but do not serve."""
    cluster = Cluster(sources)
    cluster.stop(0, 1)
    cluster.start(NOTED, 2)
    for index in 0, 1:
        cluster._service = sources.load(PLAIN)
        cluster._begin_again(index, Start(records=list(cluster.ports[index].records), written=1 << 40))
        cluster.run(SETTLED_NS // 3, lambda flight: isinstance(flight.message, GetWritten if flight.source == 2 else WrittenReply))
    assert cluster.replicas[2].resumption.answered == {0, 1}
    for index in 0, 1:
        cluster.crash(index)
    cluster.start(NOTED, 0, 1)
    cluster.assert_all_serve()


def test_difference_shows_the_same_container_around_its_changed_field():
    fields = ", ".join(f"field_{number}: int" for number in range(40))
    theirs = [f"Map orders: Order({fields}, total: int, {fields})", "operation old() -> none"]
    own = [f"Map orders: Order({fields}, total: float, {fields})", "operation place() -> none"]
    ours, other = describe_difference(1, own, theirs).partition("it has ")[2].split(", where they have ")
    assert ours.startswith("Map orders: Order(")
    assert other.startswith("Map orders: Order(")
    assert "total: float" in ours
    assert "total: int" in other
    assert len(ours) < 220
