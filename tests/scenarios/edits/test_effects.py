"""The log keeps each call's effect, so no restart with other code changes an answered call."""

import msgspec
import pytest

from stretto import catalog
from stretto.core.config import Limits
from stretto.core.protocol import Start
from stretto.core.user_code import LossyEdit
from stretto.replication.messages import (
    VIEW_MARK,
    DoViewChange,
    EffectsChunk,
    Entries,
    Fetch,
    FetchEffects,
    Request,
    StartView,
    StoredChunk,
)
from stretto.replication.records import effect_in
from stretto.replication.recovery.effect_transfer import OfferedEffects
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import Stage
from stretto.testing.stage import StagePort
from support.old_logs import crash_as_release_0_9

MS = 1_000_000
SETTLED_NS = 300 * MS
REPLICATED = [name for name in catalog.protocol_names() if name != "unreplicated"]
SMALL_STREAMS = {"max_request_bytes": 4_096, "max_transfer_bytes": 8_192, "max_stream_bytes": 65_536}
LARGE_TEXT = 100_000

SHOP = """\
import dataclasses, stretto

@dataclasses.dataclass
class Payment:
    fee: int
    text: str

class App(stretto.Service):
    fee = 1  # stands for a library, which no fingerprint covers

    def __init__(self) -> None:
        self.payments = stretto.Map[int, Payment]()
        self.total = stretto.Cell[int](0)

    @stretto.operation
    def pay(self, key: int, size: int) -> None:
        self.payments[key] = Payment(self.fee, "x" * size)
        self.total.value += self.fee
"""


@pytest.fixture(autouse=True)
def _at_version_8(monkeypatch):
    """The last one at which restarted replicas run any edit at once."""
    monkeypatch.setattr("stretto.testing.stage.BOOTSTRAP", Start(bootstrap=True, cluster_version=8))


class Cluster(Stage):
    """A cluster on disk. `start` gives replicas another fee."""

    def __init__(self, sources, protocol="adaptive", n=3, **limits):
        self._sources, self.service = sources, sources.load(SHOP)
        super().__init__(catalog.protocol(protocol), n, lambda: ServiceMachine(self.service), durable=True, limits=Limits(**limits))
        self.run(SETTLED_NS)
        self.caller = self.client()
        self.pay(0)
        self.run(SETTLED_NS)

    def send_payment(self, key, size=0):
        return self.call(self.caller, ServiceCodec(self.service).encode("pay", (key, size)))

    def pay(self, key, size=0):
        """Returns as soon as the call is answered, so it may not be committed."""
        call = self.send_payment(key, size)
        for _ in range(500):
            while self.in_flight and call not in self.results:
                self.deliver_one(self.in_flight[0])
            if call in self.results:
                return
            self.run(MS)
        raise AssertionError("no answer")

    def log_at(self, indices, key, size=0):
        """Let only these replicas execute a call. It is not committed, and with a majority it may have been answered."""
        self.send_payment(key, size)
        for index in indices:
            self.deliver(Request, to=index)
        self.lose()

    def cut_power(self):
        for index in range(self.config.n):
            if index in self.nodes:
                self.crash(index)
        self.lose()

    def start(self, *indices, source=SHOP, fee=20, keep=lambda flight: True):
        self.service = self._sources.load(source)
        self.service.fee = fee
        for index in indices:
            self.restart(index)
        self.run(SETTLED_NS, keep)

    def running(self):
        return [replica for index, replica in enumerate(self.replicas) if index in self.nodes]

    def fees(self, key):
        assert all(port.stopped is None for port in self.ports.values())
        return [replica.state.machine.service.payments[key].fee for replica in self.running()]

    def marks(self, index):
        log = self.replicas[index].state.log
        return sum(entry.session == VIEW_MARK for entry in log.entries(log.start + 1))


def noting(sent):
    return lambda flight: not sent.append(flight.message)


def without_clients(flight):
    return type(flight.message) is not Request


# Starts


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", catalog.protocol_names())
def test_a_start_with_other_code_keeps_what_calls_have_stored(sources, protocol):
    n = 3 if protocol in REPLICATED else 1
    cluster = Cluster(sources, protocol, n)
    cluster.pay(1)
    cluster.cut_power()
    cluster.start(*range(n))
    cluster.pay(2)
    cluster.run(SETTLED_NS)
    assert [cluster.fees(key) for key in (0, 1, 2)] == [[1] * n, [1] * n, [20] * n]


@pytest.mark.parametrize(
    "source",
    [SHOP.replace("Cell[int](0)", "Cell[float](0.0)"), SHOP.replace("text: str", "text: str\n    tip: float = 0")],
    ids=["int becomes float", "added field"],
)
def test_edited_types_take_the_effects_and_agree_afterwards(sources, source):
    cluster = Cluster(sources)
    cluster.crash(0)
    cluster.ports[0].records = list(cluster.replicas[0].final_records())
    cluster.cut_power()
    cluster.start(0, 1, 2, source=source)
    cluster.pay(1)
    cluster.run(SETTLED_NS)
    assert (cluster.fees(0), cluster.fees(1)) == ([1] * 3, [20] * 3)
    states = [replica.state for replica in cluster.replicas]
    assert all(state.has_write_digest for state in states)
    assert len({(state.machine.snapshot(), state.outcome_at(state.committed)) for state in states}) == 1


def test_a_field_that_only_an_effect_has_is_not_lost(sources):
    """The checkpoint has neither the field nor any record, so only the layout in the log shows the loss."""
    cluster = Cluster(sources, n=1)
    with_tip = SHOP.replace("text: str", "text: str\n    tip: int = 0").replace("* size)", "* size, 5)")
    cluster.cut_power()
    records = list(cluster.ports[0].records)
    cluster.start(0, source=with_tip)
    cluster.pay(1)
    cluster.cut_power()
    entry = next(record for record in reversed(cluster.ports[0].records) if effect_in(record))
    cluster.ports[0].records = [*records, entry]
    with pytest.raises(LossyEdit, match=r"Payment\.tip would be lost"):
        cluster.start(0)


def test_a_checkpoint_follows_the_replay_of_a_log_without_effects(sources):
    cluster = Cluster(sources)
    crash_as_release_0_9(cluster, 0, 1, 2)
    cluster.start(0, 1, 2, fee=1)
    cluster.cut_power()
    cluster.start(0, 1, 2)
    assert cluster.fees(0) == [1] * 3


def test_an_accepted_loss_needs_no_second_consent(sources, monkeypatch):
    cluster, renamed = Cluster(sources), SHOP.replace("text: str", "note: str = ''")
    cluster.cut_power()
    with monkeypatch.context() as patch:
        patch.setenv("STRETTO_ACCEPT_LOSS", ServiceMachine(sources.load(renamed)).user_code.fingerprint)
        cluster.start(0, 1, 2, source=renamed)
    cluster.cut_power()
    cluster.start(0, 1, 2, source=renamed)
    assert cluster.fees(0) == [1] * 3


@pytest.mark.parametrize("slow", [[0], [1, 2]], ids=["leader", "followers"])
def test_calls_wait_until_a_majority_has_stored_the_checkpoint_of_an_upgrade(sources, monkeypatch, slow):
    cluster = Cluster(sources)
    cluster.cut_power()
    monkeypatch.setattr(StagePort, "is_compacted", lambda port, written: port.address not in slow)
    cluster.start(0, 1, 2, source=SHOP + "    version = 2\n    def upgrade(self, old): self.total.value = 7\n")
    call = cluster.send_payment(1)
    cluster.run(SETTLED_NS)
    assert (cluster.replicas[0].state.configuration.version, call in cluster.results) == (2, False)
    monkeypatch.setattr(StagePort, "is_compacted", lambda port, written: True)
    cluster.run(2 * SETTLED_NS)
    assert cluster.fees(1) == [20] * 3


# Recovery


@pytest.mark.parametrize("size", [0, LARGE_TEXT], ids=["small", "larger than a message"])
@pytest.mark.parametrize("lagging", [0, 2], ids=["leader", "follower"])
def test_a_replica_that_lacks_an_uncommitted_call_gets_its_effect(sources, lagging, size):
    cluster, sent = Cluster(sources, **SMALL_STREAMS), []
    cluster.log_at({0, 1, 2} - {lagging}, 1, size)
    cluster.cut_power()
    cluster.start(0, 1, 2, keep=noting(sent))
    assert cluster.fees(1) == [1] * 3
    assert any(isinstance(message, EffectsChunk) for message in sent) == bool(size)
    assert max(len(msgspec.msgpack.encode(message)) for message in sent) < SMALL_STREAMS["max_stream_bytes"]


@pytest.mark.sampled
@pytest.mark.parametrize("size", [LARGE_TEXT, 0], ids=["larger than a message", "small"])
@pytest.mark.parametrize("protocol", REPLICATED)
def test_a_replica_that_lacks_committed_calls_gets_their_effects(sources, protocol, size):
    cluster = Cluster(sources, protocol, **SMALL_STREAMS)
    cluster.crash(2)
    for key in 1, 2, 3:
        cluster.pay(key, size if key == 2 else 0)
    cluster.run(SETTLED_NS)
    cluster.cut_power()
    cluster.start(0, 1, 2)
    assert [cluster.fees(key) for key in (1, 2, 3)] == [[1] * 3] * 3
    assert cluster.replicas[2].metrics()["checkpoints_installed"] == 0


def test_a_download_outlasts_lost_chunks_and_views(sources):
    cluster, offsets = Cluster(sources, **SMALL_STREAMS), []
    cluster.log_at([0, 1], 1, LARGE_TEXT)
    cluster.cut_power()

    def one_chunk_in_each_view(flight):
        if not isinstance(flight.message, EffectsChunk):
            return without_clients(flight)
        if is_first := cluster.replicas[2].view not in views:
            views.add(cluster.replicas[2].view)
            offsets.append(flight.message.offset)
        return is_first

    views = set()
    cluster.start(0, 2, keep=one_chunk_in_each_view)
    for _ in range(LARGE_TEXT // SMALL_STREAMS["max_transfer_bytes"]):
        cluster.replicas[0].view_change.start_next("scenario")
        cluster.settle(one_chunk_in_each_view)
    assert offsets == [*range(0, LARGE_TEXT, SMALL_STREAMS["max_transfer_bytes"])]
    assert cluster.fees(1) == [1] * 2


def test_followers_try_another_view_if_the_only_holder_of_an_effect_fails(sources):
    cluster = Cluster(sources, **SMALL_STREAMS)
    cluster.log_at([0], 1, LARGE_TEXT)
    cluster.cut_power()
    for index in range(3):
        cluster.restart(index)
    while not all(replica.view_change.view_log.is_fetching for replica in cluster.replicas[1:]):
        cluster.deliver_one(next(flight for flight in cluster.in_flight if not isinstance(flight.message, FetchEffects | Request)))
    cluster.crash(0)
    cluster.run(3 * SETTLED_NS)
    assert all(replica.group.accepting for replica in cluster.running())


def test_a_restarted_leader_takes_the_effects_of_a_voter_that_has_not_restarted(sources):
    """Of five, only replica 4 is left with an answered call. It has no reason to offer the effect, so the leader must ask."""
    cluster = Cluster(sources, n=5)
    cluster.log_at([4], 1)
    for index in range(4):
        cluster.crash(index)
    cluster.replicas[4].leader_log._matched = cluster.replicas[4].state.log.last
    cluster.start(0, 1, 2, 3, keep=lambda flight: without_clients(flight) and (type(flight.message), flight.source) != (DoViewChange, 3))
    assert cluster.fees(1) == [1] * 5


def test_a_late_replica_rolls_back_a_call_that_the_new_code_has_executed_again(sources):
    """Without the mark, the repeated request would have the same hash as at replica 2, which would keep the old fee."""
    cluster = Cluster(sources)
    cluster.log_at([2], 1)
    cluster.cut_power()
    cluster.start(0, 1, keep=without_clients)
    cluster.replicas[0].on_message(*next((entry.client, entry) for entry in cluster.replicas[2].state.log.entries(4)))
    cluster.run(SETTLED_NS)
    cluster.replicas[0].view_change.start_next("so that the call is committed before the view's log")
    cluster.run(SETTLED_NS)
    cluster.start(2)
    assert cluster.fees(1) == [20] * 3


def test_the_mark_of_a_leader_without_effects_follows_the_answered_calls(sources):
    """The cluster moves from memory to disk, and only replica 2 has one yet. A moved call would get other random numbers."""

    class Moving(Cluster):
        def _port(self, address):
            self._durable = address == 2
            return super()._port(address)

    cluster = Moving(sources)
    cluster.pay(1)
    log = cluster.replicas[0].state.log
    position, summary = log.last, log.last_hash
    assert cluster.replicas[0].state.committed < position
    cluster.crash(2)
    cluster.lose()
    cluster.start(2, fee=1, keep=lambda flight: (type(flight.message), flight.source) != (DoViewChange, 1))
    assert cluster.marks(0) == 1
    assert all(replica.state.log.matches(position, summary) for replica in cluster.replicas)


def test_a_view_that_ends_with_a_configuration_serves_no_call_before_the_mark(sources):
    cluster = Cluster(sources)
    leader = cluster.replicas[0]
    leader.view_change.configure(msgspec.structs.replace(leader.state.configuration, max_sessions=77))
    while not all(replica.state.is_sealed for replica in cluster.replicas):
        cluster.deliver_one(cluster.in_flight[0])
    cluster.cut_power()
    sent = []
    cluster.start(0, 1, 2, keep=noting(sent))
    first, second = [*{message.view: message for message in sent if isinstance(message, StartView)}.values()][:2]
    assert (first.needs_mark, second.needs_mark, second.entries[0].session) == (True, False, VIEW_MARK)
    cluster.pay(1)


def test_a_restart_brings_one_mark_and_later_views_offer_no_effects(sources):
    cluster, sent = Cluster(sources), []
    cluster.cut_power()
    cluster.start(0, 1, 2, fee=1)
    cluster.log_at([0, 1], 1)
    cluster.replicas[0].view_change.start_next("scenario")
    cluster.run(SETTLED_NS, noting(sent))
    assert cluster.marks(0) == 1
    assert not any(message.offer and message.offer.effects for message in sent if isinstance(message, DoViewChange | StartView))
    assert cluster.fees(1) == [1] * 3


def test_a_start_view_leaves_out_the_entries_whose_effects_are_compacted(sources):
    cluster = Cluster(sources, checkpoint_operations=2)
    cluster.log_at([0, 1], 1)
    cluster.cut_power()
    cluster.start(0, 1)
    for key in range(2, 10):
        cluster.pay(key)
    cluster.run(SETTLED_NS)
    leader = cluster.replicas[cluster.replicas[0].leader]
    assert leader.view_change.start_view.entries
    assert leader.state.log.start > leader.view_change.start_last
    cluster.lose()
    cluster.now_ns += SETTLED_NS
    leader.view_change.offer_start_view(2)
    assert cluster.waiting(StartView)[0].message.entries == ()
    cluster.start(2)
    assert (cluster.fees(1), cluster.fees(9)) == ([1] * 3, [20] * 3)


def test_only_a_receiver_with_other_code_gets_the_effects_that_the_sender_has_executed(sources):
    cluster = Cluster(sources)
    leader, offers = cluster.replicas[0], []
    for fingerprint in leader.edit_check.fingerprint, "other":
        leader.on_message(2, Fetch(3, 3, fingerprint=fingerprint))
        offers.append(cluster.waiting(Entries)[-1].message.offer)
    assert offers[0] is None
    assert [effect.layout.encoding for effect in offers[1].effects] == [b""]


@pytest.mark.parametrize("stop", ["crash", "compaction", "uncommitted call"])
def test_disputed_effects_are_not_copied_after_a_restart_of_all(sources, stop):
    """Replica 2 must decide between the others by executing the calls. With the leader's effects, it would outvote the sound replica."""
    cluster = Cluster(sources)
    cluster.crash(2)
    vars(cluster.replicas[0].state.machine.service)["fee"] = 666
    cluster.pay(1)
    cluster.run(SETTLED_NS)
    if stop == "compaction":
        cluster.ports[0].records = cluster.replicas[0].records()
    elif stop == "uncommitted call":
        cluster.log_at([0], 2)
    cluster.cut_power()
    cluster.start(0, 1, 2, fee=1)
    assert [index for index in range(3) if cluster.ports[index].stopped] == [0]
    assert len({replica.state.machine.snapshot() for replica in cluster.running()}) == 1
    assert cluster.replicas[2].state.machine.service.total.value == (3 if stop == "uncommitted call" else 2)
    assert not any(replica.writes.withholds_effects() for replica in cluster.running())


def test_a_replica_stops_if_it_cannot_hold_an_offered_effect(sources, monkeypatch):
    monkeypatch.setattr("stretto.replication.edits.signature_check.SignatureCheck.reply_to", lambda *_: None)
    cluster = Cluster(sources, n=3)
    cluster.crash(2)
    cluster.ports[2].records = list(cluster.replicas[2].final_records())
    cluster.pay(1, 500)
    cluster.run(SETTLED_NS)
    narrower = SHOP.replace("text: str", "text: typing.Annotated[str, msgspec.Meta(max_length=9)]").replace(
        "stretto\n", "msgspec, stretto, typing\n", 1
    )
    cluster.start(2, source=narrower)
    assert "cannot hold what a call has stored" in cluster.ports[2].stopped


def test_chunks_that_are_no_effects_are_asked_for_again(sources):
    cluster, offered = Cluster(sources), OfferedEffects()
    log = cluster.replicas[0].state.log
    offered.expect(2, log.hash_at(2), log.entries(3), cluster.replicas[0].transfer.effects.offer(3, 3, max_bytes=0))
    request = offered.request
    for data, checksum in (b"\xc1", 0), (b"\xc1", 0x3A63AA2B), (b"\x90", 0x220D7CC9):
        assert not offered.add(EffectsChunk(b"", request.first, request.hash, 0, 1, checksum, data))
    assert (offered.request.first, offered.request.offset, offered.held) == (3, 0, {})


# Limits


def test_large_uncommitted_effects_close_admission(sources):
    cluster = Cluster(sources, **SMALL_STREAMS)
    callers = [cluster.client() for _ in range(3)]
    for key, cluster.caller in enumerate(callers):
        cluster.pay(key)
    cluster.run(SETTLED_NS)
    leader = cluster.replicas[0]
    for key, cluster.caller in enumerate(callers):
        cluster.send_payment(key, 0 if key == 0 else LARGE_TEXT)
        cluster.deliver(Request, to=0)
    assert (leader.state.log.last - leader.state.committed, len(leader.pending)) == (2, 1)


def test_a_checkpoint_replaces_effects_that_outweigh_the_state(sources, monkeypatch):
    monkeypatch.setattr("stretto.replication.rsm.checkpoint_policy.LOG_BYTES", 4 * LARGE_TEXT)
    cluster = Cluster(sources, "unreplicated", 1)
    state, on_disk, in_memory = cluster.replicas[0].state, [], []
    for _ in range(40):
        cluster.pay(1, LARGE_TEXT)
        cluster.run(MS)
        on_disk.append(sum(effect_in(record) is not None for record in cluster.ports[0].records))
        in_memory.append(state.log.last - state.log.start)
    assert 3 <= max(on_disk) <= 7
    assert max(in_memory) <= 7
    assert any(isinstance(record, StoredChunk) for record in cluster.ports[0].records)


@pytest.mark.parametrize(("cluster_version", "keeps"), [(8, False), (9, True)])
def test_replicas_in_memory_keep_effects_from_version_9_on(sources, monkeypatch, cluster_version, keeps):
    monkeypatch.setattr("stretto.testing.stage.BOOTSTRAP", Start(bootstrap=True, cluster_version=cluster_version))
    service = sources.load(SHOP)
    stage = Stage(catalog.protocol("adaptive"), 3, lambda: ServiceMachine(service))
    stage.run(SETTLED_NS)
    caller = stage.client()
    for key in range(3):  # the later ones take the shortcut
        stage.call(caller, ServiceCodec(service).encode("pay", (key, 0)))
        stage.settle()
    assert [effect is not None for effect in stage.replicas[1].state.effects.stored.between(3, 5)] == [keeps] * 3
