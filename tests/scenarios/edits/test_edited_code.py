"""Replicas that restart with an edited service."""

import msgspec
import pytest

from stretto import catalog
from stretto.core.config import Limits
from stretto.core.user_code import LossyEdit
from stretto.replication.edits.signature_check import SignatureCheck
from stretto.replication.messages import CheckpointChunk, Entries, Fetch, StoredChunk
from stretto.replication.rsm.layout_check import refusing_losses
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import Stage
from support.edited_services import BOOKINGS, RENAMED, WITH_FEE
from support.old_logs import crash_as_release_0_9

SETTLED_NS = 200_000_000
PROTOCOLS = catalog.protocol_names()
REPLICATED = [name for name in PROTOCOLS if name != "unreplicated"]


class Cluster(Stage):
    """A cluster that has charged 100. Replicas start with the present `service`, and after a crash from a log without effects."""

    def __init__(self, service, protocol="adaptive", **options):
        self.service = service
        super().__init__(catalog.protocol(protocol), 3 if protocol in REPLICATED else 1, lambda: ServiceMachine(self.service), **options)
        self.run(SETTLED_NS)
        self.caller = self.client()
        self.charge(1)
        self.run(SETTLED_NS)

    def charge(self, key):
        self.call(self.caller, ServiceCodec(self.service).encode("charge", (key, 100)))
        self.settle()

    def restart_with(self, service, *indices, is_clean=False):
        self.service, indices = service, indices or range(self.config.n)
        for index in indices:
            crash_as_release_0_9(self, index)
            if is_clean:
                self.ports[index].records = list(self.replicas[index].final_records())
        for index in indices:
            self.restart(index)
        self.run(SETTLED_NS)

    def totals(self):
        return {replica.state.machine.service.bookings[1].total for replica in self.replicas}

    def edited_methods(self):
        return {name for replica in self.replicas for name in replica.edit_check.edited_methods()}


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_only_the_first_start_with_an_edit_names_the_replayed_methods(sources, protocol):
    cluster = Cluster(sources.load(BOOKINGS), protocol, durable=True)
    for source, total, methods in [(WITH_FEE, 105, {"charge"}), (WITH_FEE, 105, set())]:
        cluster.restart_with(sources.load(source))
        assert (cluster.totals(), cluster.edited_methods()) == ({total}, methods)


PLATFORM = "stretto.services.edits.service_code.PLATFORM"


def test_a_replay_on_another_platform_counts_as_an_edit_once_one_is_stored(sources, monkeypatch):
    monkeypatch.setattr(PLATFORM, "")  # as in the data of release 0.4
    cluster = Cluster(sources.load(BOOKINGS), durable=True)
    for platform, change in [("old", ""), ("new", "new (previously old)"), ("new", "")]:
        monkeypatch.setattr(PLATFORM, platform)
        cluster.charge(2)
        cluster.restart_with(cluster.service)
        assert (cluster.replicas[0].edit_check.change(), cluster.edited_methods()) == (change, {"charge"} if change else set())


def test_a_replay_with_other_results_names_both_platforms(sources, monkeypatch):
    monkeypatch.setattr(PLATFORM, "old")
    cluster = Cluster(sources.load(BOOKINGS), durable=True)
    monkeypatch.setattr(PLATFORM, "new")
    cluster.restart_with(sources.load(BOOKINGS.replace("price + 0", "price // 0")), 2)
    assert "This is new, but old has executed the log" in cluster.ports[2].stopped


def test_an_empty_replica_on_another_platform_copies_the_state_instead_of_replaying(sources, monkeypatch):
    monkeypatch.setattr("logging.FEE", 0, raising=False)
    cluster = Cluster(sources.load(BOOKINGS.replace("price + 0", "price + logging.FEE")))
    monkeypatch.setattr("logging.FEE", 5)
    monkeypatch.setattr(PLATFORM, "new")
    cluster.restart_with(cluster.service, 2)
    assert cluster.totals() == {100}


@pytest.mark.parametrize(("sender", "receiver"), [("", "new"), ("new", "")])
def test_an_empty_replica_gets_the_log_if_either_platform_is_unknown(sources, monkeypatch, sender, receiver):
    """Release 0.4 states none. A checkpoint would lack the events that subscribers may still need."""
    monkeypatch.setattr(PLATFORM, sender)
    cluster = Cluster(sources.load(BOOKINGS))
    monkeypatch.setattr(PLATFORM, receiver)
    cluster.restart_with(cluster.service, 2)
    assert (cluster.totals(), cluster.replicas[2].metrics()["checkpoints_installed"]) == ({100}, 0)


def test_a_final_checkpoint_keeps_the_data_and_the_fingerprint(sources):
    cluster = Cluster(sources.load(BOOKINGS), durable=True)
    cluster.restart_with(cluster.service, is_clean=True)
    cluster.charge(2)
    cluster.run(SETTLED_NS)
    cluster.restart_with(sources.load(WITH_FEE))
    assert (cluster.totals(), cluster.edited_methods()) == ({100}, {"charge"})
    assert not cluster.replicas[0].edit_check.was_stopped_cleanly
    cluster.restart_with(sources.load(BOOKINGS), is_clean=True)
    assert cluster.edited_methods() == set()


def test_calls_that_the_previous_class_replays_are_not_named(sources):
    cluster = Cluster(sources.load(BOOKINGS), durable=True)
    second = "import edited_v1\n" + WITH_FEE.replace("Service):", "Service):\n    version, previous = 2, edited_v1.App")
    cluster.restart_with(sources.load(second, {"edited_v1.py": BOOKINGS}))
    assert (cluster.totals(), cluster.edited_methods()) == ({100}, set())


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", REPLICATED)
def test_a_rolling_restart_in_memory_keeps_the_data_of_an_edited_method(sources, protocol):
    cluster = Cluster(sources.load(BOOKINGS), protocol)
    for index in range(3):
        cluster.restart_with(sources.load(WITH_FEE), index)
        assert cluster.totals() == {100}


def test_a_replica_with_other_code_gets_entries_only_if_no_checkpoint_commits_in_time(sources):
    cluster = Cluster(sources.load(BOOKINGS))
    cluster.charge(2)
    fetch = Fetch(1, cluster.replicas[0].state.committed, fingerprint="other")
    for pause_ns, replies in [(0, 0), (SETTLED_NS, 0), (5 * SETTLED_NS, 1)]:
        cluster.now_ns += pause_ns
        cluster.replicas[0].on_message(2, fetch)
        assert len(cluster.waiting(Entries, CheckpointChunk)) == replies


def test_a_replica_refuses_a_peers_checkpoint_of_which_it_would_lose_a_field(sources, monkeypatch):
    monkeypatch.setattr(SignatureCheck, "reply_to", lambda *_: None)  # as peers of 0.8, which send no signature
    cluster = Cluster(sources.load(BOOKINGS))
    cluster.restart_with(sources.load(RENAMED), 2)
    assert cluster.ports[2].stopped.startswith("an edit of App would lose data: in the container bookings, the stored field Booking.rec")


def test_a_layout_above_max_transfer_bytes_is_stored_but_not_sent(sources):
    wide = BOOKINGS.replace("Booking", "Booking" * 300)
    cluster = Cluster(sources.load(wide), limits=Limits(max_transfer_bytes=2_048))
    cluster.service, sent = sources.load(wide.replace("price + 0", "price + 5")), []
    cluster.crash(2)
    cluster.restart(2)
    cluster.run(SETTLED_NS, keep=lambda flight: not sent.append(flight.message))
    assert cluster.totals() == {100}
    assert max(len(msgspec.msgpack.encode(message)) for message in sent if isinstance(message, CheckpointChunk)) <= 2_048

    code = ServiceMachine(sources.load(wide.replace("receipt", "invoice"))).user_code
    with pytest.raises(LossyEdit, match="receipt"):
        list(refusing_losses(code, cluster.replicas[2].final_records()))


def test_a_checkpoint_of_an_earlier_release_has_no_layout_and_loads(sources):
    chunks = [each for each in Cluster(sources.load(BOOKINGS)).replicas[0].final_records() if isinstance(each, StoredChunk)]
    old = [StoredChunk(*msgspec.structs.astuple(chunk)[:7]) for chunk in chunks]
    assert list(refusing_losses(ServiceMachine(sources.load(RENAMED)).user_code, old)) == old
