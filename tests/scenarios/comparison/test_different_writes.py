"""Replicas whose calls store different data though their results are equal."""

import msgspec
import pytest

from stretto import catalog
from stretto.core.cluster_version import Since
from stretto.core.code_starts import methods_without_effects
from stretto.core.config import Limits
from stretto.core.protocol import Backup, Start
from stretto.core.write_digest import results_in, writes_in
from stretto.replication.messages import SEVERAL, CheckpointChunk, Fetch, FetchCheckpoint, Request, StoredChunk, WriteDigests
from stretto.replication.records import Outcome, Verdict, is_outvoted
from stretto.runtime.admin.health import is_whole, warned
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import Stage
from stretto.testing.stage import CLIENT_BASE
from support.old_logs import crash_as_release_0_9

SETTLED_NS = 400_000_000
PROTOCOLS = [name for name in catalog.protocol_names() if name != "unreplicated"]

SHOP = """\
import dataclasses, stretto

@dataclasses.dataclass
class Payment:
    fee: int

class App(stretto.Service):
    surcharge = 0  # stands for a data file, which no fingerprint covers

    def __init__(self) -> None:
        self.payments = stretto.Map[int, Payment]()

    @stretto.operation
    def pay(self, key: int) -> None:
        self.payments[key] = Payment(1 + self.surcharge)

    @stretto.operation
    def forget(self, key: int) -> None:
        self.payments.pop(key, None)
"""
EDITED = SHOP.replace("1 + self", "1000 + self")
WITH_CLOCK = SHOP.replace("import ", "import time, ").replace("self.surcharge)", "self.surcharge + int(time.time() < 0))")
COMMENTED = SHOP + "# a comment\n"
WITH_FIELD = SHOP.replace("fee: int", "fee: int\n    tip: int = 0")


@pytest.fixture(autouse=True)
def _at_writes_version(monkeypatch):
    monkeypatch.setattr("stretto.testing.stage.BOOTSTRAP", Start(bootstrap=True, cluster_version=Since.WRITE_DIGEST))


class Cluster(Stage):
    """A cluster whose replicas can restart with other code."""

    def __init__(self, sources, protocol="adaptive", n=3, *, source=SHOP, durable=True, **limits):
        self._sources = sources
        self._use(source)
        super().__init__(catalog.protocol(protocol), n, lambda: ServiceMachine(self._service), durable=durable, limits=Limits(**limits))
        self.run(SETTLED_NS)
        self.caller = self.client()
        self.do("pay", 0)

    def _use(self, source, surcharge=0):
        self._service = self._sources.load(source)
        self._service.surcharge = surcharge

    def do(self, method, *keys, wait_ns=SETTLED_NS):
        calls = [self.call(self.caller, ServiceCodec(self._service).encode(method, (key,))) for key in keys]
        self.run(wait_ns)
        assert [self.results.get(call) for call in calls] == [b"\xc0"] * len(keys)

    def stop(self, index):
        """Stop a replica in order."""
        self.crash(index)
        if self.ports[index].durable:
            self.ports[index].records = list(self.replicas[index].final_records())

    def start(self, source, *indices, surcharge=0):
        for index in indices:
            self._use(source, surcharge)
            self.restart(index)
        self.run(SETTLED_NS)

    def roll(self, source, *indices, surcharge=0):
        for index in indices:
            self.stop(index)
            self.start(source, index, surcharge=surcharge)

    def set_surcharges(self, *surcharges):
        for replica, surcharge in zip(self.replicas, surcharges, strict=True):
            vars(replica.state.machine.service)["surcharge"] = surcharge

    @property
    def stopped(self):
        return {index: self.ports[index].stopped for index in range(self.config.n) if self.ports[index].stopped}

    @property
    def outvoted(self):
        return [index for index in range(self.config.n) if index in self.nodes and self.replicas[index].writes.is_outvoted]

    def fees(self, key):
        return [replica.state.machine.service.payments[key].fee for replica in self.replicas]

    def warning(self):
        """The warning of different data, which makes `stretto status` exit with 1; empty if there is none."""
        members = [
            {"state": "running", "metrics": replica.metrics()} if index in self.nodes else {"state": "stopped", "metrics": None}
            for index, replica in enumerate(self.replicas)
        ]
        found = [warning for warning in warned(self.config, members) if warning.kind.name == "different_data"]
        assert is_whole(found) == (not found)
        return "".join(text for _, text in found)


# The minority


@pytest.mark.sampled
@pytest.mark.parametrize(("n", "odd"), [(3, 2), (3, 0), (5, 1)])
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_the_minority_stops_at_the_first_differing_call_and_recovers_with_the_old_code(sources, protocol, n, odd):
    cluster = Cluster(sources, protocol, n)
    cluster.roll(EDITED, odd)
    cluster.do("forget", 7)
    assert (cluster.stopped, cluster.warning()) == ({}, "")
    position, edit_check = cluster.replicas[odd].state.log.last + 1, cluster.replicas[odd].edit_check
    cluster.do("pay", 1)
    assert [*cluster.stopped] == [odd]
    assert f"since a call of pay at position {position}. It runs {edit_check.code}" in cluster.stopped[odd]
    assert edit_check.outvoted_code == edit_check.code
    assert f"the data of replica {odd} differs from that of replicas" in cluster.warning()
    cluster.start(SHOP, odd)
    cluster.do("pay", 2, wait_ns=4 * SETTLED_NS)
    assert (cluster.stopped, cluster.warning(), cluster.fees(1)) == ({}, "", [1] * n)


def test_a_harmless_edit_rolls_without_any_comparison(sources):
    cluster = Cluster(sources)
    for index in range(3):
        cluster.roll(COMMENTED, index)
        cluster.do("pay", index + 1)
    assert (cluster.stopped, [replica.writes._nonce for replica in cluster.replicas]) == ({}, [0, 0, 0])


def test_the_first_differing_call_is_found_in_several_rounds(sources, monkeypatch):
    monkeypatch.setattr("stretto.replication.comparison.write_comparison._STEPS", 2)
    cluster = Cluster(sources)
    cluster.stop(2)
    for method in ["forget"] * 10 + ["pay"] + ["forget"] * 10:
        cluster.do(method, 1 if method == "pay" else 2, wait_ns=SETTLED_NS // 4)
    cluster.start(SHOP, 2, surcharge=5)
    cluster.run(2 * SETTLED_NS)
    assert f"a call of pay at position {cluster.replicas[0].state.log.last - 10}." in cluster.stopped[2]


@pytest.mark.sampled
@pytest.mark.parametrize(("third", "loser"), [(EDITED, 0), (SHOP, 2)], ids=["rollout", "rollback"])
@pytest.mark.parametrize("protocol", ["adaptive", "multipaxos"])
def test_without_a_majority_calls_complete_and_the_third_replica_decides(sources, protocol, third, loser):
    cluster = Cluster(sources, protocol)
    cluster.roll(EDITED, 2)
    cluster.stop(1)
    cluster.do("pay", 1)
    assert cluster.stopped == {}
    assert "replicas 0, 2 differs since a call of pay at position 4, and no majority decides" in cluster.warning()
    cluster.start(third, 1)
    cluster.run(3 * SETTLED_NS)
    assert [*cluster.stopped] == [loser]


@pytest.mark.thorough
@pytest.mark.parametrize("restarted", [0, 1])
@pytest.mark.parametrize(("source", "surcharge"), [(EDITED, 0), (SHOP, 999)], ids=["edit", "data file"])
def test_no_restart_copies_outvoted_data(sources, source, surcharge, restarted):
    cluster = Cluster(sources, durable=False, checkpoint_operations=2)
    cluster.roll(source, 2, surcharge=surcharge)
    cluster.do("pay", 1, 2, 3, 4, 5)
    for code, index in ((SHOP, restarted), (SHOP, 1 - restarted), (EDITED, restarted)):
        cluster.roll(code, index)
        assert cluster.fees(1) == [1, 1, 1000]


def with_outvoted_replica(sources):
    """A cluster whose replica 2 is outvoted, and stays up since its state is a copy."""
    cluster = Cluster(sources, durable=False, checkpoint_operations=2)
    cluster.roll(SHOP, 2, surcharge=999)
    cluster.do("pay", 1, 2, 3, 4, 5)
    return cluster


def test_outvoted_data_is_withheld_however_long_the_sound_replica_is_slow(sources):
    cluster = with_outvoted_replica(sources)
    cluster.stop(1)
    cluster._use(SHOP)
    cluster.restart(1)
    cluster.run(8 * 10**9, lambda flight: not (flight.destination == 0 and isinstance(flight.message, Fetch)))
    assert not cluster.replicas[1].group.in_service
    cluster.run(5 * SETTLED_NS)
    assert cluster.fees(1) == [1, 1, 1000]


def test_a_replica_gives_its_state_again_once_a_majority_has_its_data(sources):
    cluster = Cluster(sources, durable=False)
    cluster.roll(EDITED, 2)
    cluster.do("pay", 1)
    assert cluster.replicas[2].writes.withholds_state()
    cluster.do("forget", 1, wait_ns=4 * SETTLED_NS)
    assert not cluster.replicas[2].writes.withholds_state()


def test_outvoted_data_stays_withheld_after_a_change_of_members(sources):
    successor, outvoted = (cluster.replicas[2].writes for cluster in (Cluster(sources), with_outvoted_replica(sources)))
    assert not successor.withholds_state()
    successor.take_over(outvoted)
    assert successor.withholds_state()


@pytest.mark.parametrize(("index", "is_sent"), [(0, True), (2, False)], ids=["sound", "outvoted"])
def test_an_outvoted_replica_does_not_continue_the_checkpoint_of_another(sources, index, is_sent):
    cluster = with_outvoted_replica(sources)
    checkpoint = cluster.replicas[0].state.checkpoint
    cluster.replicas[index].on_message(1, FetchCheckpoint(checkpoint.position, checkpoint.hash, b"", 1_000))
    assert bool(cluster.waiting(CheckpointChunk)) == is_sent


def test_an_outvoted_replica_gives_its_state_to_a_rescue_but_not_to_a_backup(sources):
    cluster = with_outvoted_replica(sources)
    outvoted, operator = cluster.replicas[2], CLIENT_BASE + 9
    request = FetchCheckpoint(outvoted.state.checkpoint.position, b"", b"", 1_000)
    outvoted.on_message(operator, request)
    assert not cluster.waiting(to=operator)
    for message in (Fetch(1, outvoted.state.log.last, uncommitted=True), request):
        outvoted.on_message(operator, message)
        assert cluster.lose(CheckpointChunk, to=operator)


def with_stored_verdict(sources):
    """A cluster on disk whose replica 0 is outvoted. It stays up, since the two other states count as one."""
    cluster = Cluster(sources, checkpoint_operations=2)
    cluster.replicas[1].transfer.set_origin(2)
    cluster.set_surcharges(999, 0, 0)
    cluster.do("pay", 1)
    cluster.set_surcharges(0, 0, 0)
    cluster.do("pay", *range(2, 8))
    return cluster


@pytest.mark.thorough
@pytest.mark.parametrize("end", [Cluster.stop, Cluster.crash], ids=["stop", "crash"])
def test_the_verdict_outlasts_a_restart_of_all(sources, end):
    cluster = with_stored_verdict(sources)
    for index in range(3):
        end(cluster, index)
    assert [is_outvoted(cluster.ports[index].records) for index in range(3)] == [True, False, False]
    cluster.ports[1].records = []
    cluster.start(SHOP, 0)
    assert "replica 0 differs from that of the majority" in cluster.warning()
    cluster.start(SHOP, 1, 2)
    cluster.run(3 * SETTLED_NS)
    assert cluster.fees(1) == [1000, 1, 1]


def test_a_stored_verdict_ends_once_a_majority_has_the_data(sources):
    cluster = with_stored_verdict(sources)
    cluster.roll(SHOP, 0)
    cluster.do("forget", 1, wait_ns=4 * SETTLED_NS)
    cluster.crash(0)
    assert not is_outvoted(cluster.ports[0].records)
    assert not cluster.restart(0).writes.withholds_state()


def test_a_verdict_ends_when_its_replica_is_the_only_member(sources):
    """Members that are added later could never copy its state."""
    cluster = Cluster(sources, n=1)
    cluster.crash(0)
    state = cluster.replicas[0].state
    cluster.ports[0].records.append(Verdict(state.outcome_at(state.committed), is_outvoted=True))
    cluster.start(SHOP, 0)
    assert not is_outvoted(cluster.ports[0].records)


def test_more_than_f_outvoted_replicas_do_not_withhold(sources):
    """A replica that recovers from these two would wait for ever."""
    cluster = Cluster(sources, durable=False)
    cluster.set_surcharges(0, 1, 2)
    cluster.do("pay", 1)
    for replica in cluster.replicas[1:]:
        replica.writes._outvoted_at = replica.state.committed
    cluster.run(4 * SETTLED_NS)
    cluster.roll(SHOP, 0)
    assert cluster.replicas[0].group.in_service


def test_a_disputed_state_is_withheld_for_some_seconds_from_each_start(sources):
    cluster = Cluster(sources, durable=False)
    cluster.set_surcharges(0, 1, 2)
    cluster.do("pay", 1)
    r0, fetch = cluster.replicas[0], Fetch(1, 1, fingerprint="other")
    for starts in (1, 2):
        for wait_ns in (0, 5 * 10**9):
            cluster.now_ns += wait_ns
            r0.on_message(1, fetch)
        assert r0.group.ignored["disputed_state"] == starts
        cluster.roll(SHOP, 1)


def test_a_replica_that_lagged_at_a_stop_and_start_may_repair_itself_with_the_same_code(sources):
    cluster = Cluster(sources)
    old_code = cluster.replicas[2].edit_check.code
    cluster.stop(2)
    cluster.do("pay", 1)
    entries = cluster.replicas[0].state.log.entries(cluster.replicas[2].state.committed + 1)
    cluster.ports[2].records += entries  # it had the call, but not yet its commit
    for index in (0, 1):
        cluster.stop(index)
    cluster.start(EDITED, 0, 1, 2)
    cluster.run(2 * SETTLED_NS)
    assert [*cluster.stopped] == [2]
    assert cluster.replicas[2].edit_check.outvoted_code == old_code


def test_other_results_are_blamed_on_the_code_too(sources):
    cluster = Cluster(sources)
    cluster.roll(SHOP.replace("self.payments.pop(key, None)", "raise stretto.ApplicationError"), 2)
    cluster.do("forget", 7)
    assert "a start with other code recovers by itself" in cluster.stopped[2]
    assert cluster.replicas[2].edit_check.outvoted_code == cluster.replicas[2].edit_check.code


# Where it is not certain, nobody stops


def test_three_different_states_stop_nobody_and_the_warning_ends_with_the_difference(sources):
    cluster = Cluster(sources, checkpoint_operations=4)
    cluster.set_surcharges(1, 2, 3)
    cluster.do("pay", 1, 2, 3, 4)
    assert (cluster.stopped, cluster.outvoted) == ({}, [])
    assert "replicas 0, 1, 2 differs since a call of pay at position 4" in cluster.warning()
    cluster.do("forget", 1, 2, 3, 4, wait_ns=4 * SETTLED_NS)
    assert (cluster.stopped, cluster.warning()) == ({}, "")
    assert not any("writes" in cluster.ports[index].timers for index in range(3))


def test_in_memory_the_minority_keeps_its_state_also_at_a_checkpoint(sources):
    cluster = Cluster(sources, durable=False, checkpoint_operations=4)
    cluster.roll(EDITED, 2)
    cluster.do("pay", *range(1, 10))
    assert (cluster.stopped, cluster.outvoted) == ({}, [2])
    assert "the data of replica 2 differs from that of the majority since a call of pay" in cluster.warning()
    cluster.roll(SHOP, 2)
    assert (cluster.outvoted, cluster.warning(), cluster.fees(1)) == ([], "", [1, 1, 1])


def test_a_copy_and_its_source_outvote_a_replica_but_do_not_stop_it(sources):
    cluster = Cluster(sources)
    cluster.replicas[1].transfer.set_origin(0)
    cluster.roll(EDITED, 2)
    cluster.do("pay", 1)
    assert (cluster.stopped, cluster.outvoted) == ({}, [2])
    assert "the data of replica 2 differs from that of the majority" in cluster.warning()


def test_replays_that_contradict_their_own_digests_have_no_vote(sources, monkeypatch):
    monkeypatch.setattr("stretto.replication.edits.edit_check.EditCheck.enter_view", lambda _: None)  # the data is of release 0.8
    cluster = Cluster(sources, source=WITH_CLOCK, checkpoint_operations=8)
    for index in (1, 2):
        crash_as_release_0_9(cluster, index)
    cluster.start(WITH_CLOCK, 1, 2, surcharge=5)
    cluster.do("forget", *range(1, 9))  # past a checkpoint
    cluster.roll(WITH_CLOCK, 1, 2, surcharge=5)
    cluster.do("forget", 1)
    assert cluster.fees(0) == [1, 6, 6]
    assert (cluster.stopped, cluster.outvoted) == ({}, [])
    assert "no majority decides" in cluster.warning()


def test_two_replicas_that_are_outvoted_at_different_positions_do_not_both_stop(sources):
    """r1 differs alone after the first call, and r2 after the second. Each would stop by the other's vote, and leave r0 alone."""
    cluster = Cluster(sources)
    for surcharges in ((0, 1, 0), (0, 0, 1)):
        cluster.set_surcharges(*surcharges)
        cluster.call(cluster.caller, ServiceCodec(cluster._service).encode("pay", (1,)))
        cluster.run(SETTLED_NS // 4, lambda flight: not isinstance(flight.message, WriteDigests))
    last = cluster.replicas[0].state.committed

    def limited(flight):
        """r1 hears nothing of the second call, as if those replies were older."""
        message = flight.message
        if isinstance(message, WriteDigests) and flight.destination == 1:
            message.digests.pop(last, None)
        return True

    for _ in range(8):
        for index in {1, 2} & cluster.nodes.keys():
            cluster.replicas[index].writes.suspect(0, last - 1)
            cluster.fire(index, "writes")
        cluster.settle(limited)
    assert (cluster.stopped, cluster.outvoted) == ({}, [1, 2])


def test_a_replica_whose_results_are_being_compared_does_not_help_to_stop_another(sources):
    cluster = Cluster(sources)
    cluster.roll(EDITED, 2)
    cluster.replicas[1].writes._is_comparing_results = lambda: True
    cluster.do("pay", 1)
    assert (cluster.stopped, cluster.outvoted) == ({}, [2])
    assert cluster.replicas[2].outcomes._copied_from == SEVERAL


def test_a_difference_in_a_call_that_is_rolled_back_counts_for_nothing(sources):
    cluster = Cluster(sources)
    r0, _, r2 = cluster.replicas
    cluster.set_surcharges(0, 0, 1)
    cluster.call(cluster.caller, ServiceCodec(cluster._service).encode("pay", (1,)))
    cluster.deliver(Request)
    cluster.lose()
    last = r2.state.log.last
    assert r2.state.committed < last
    assert r2.state.write_digest_at(last) != r0.state.write_digest_at(last)
    assert r2.writes._own(0, (last,), asks=False).digests == {}
    r2.writes.suspect(0, last)
    cluster.set_surcharges(0, 0, 0)
    r2.state.append_all(r2.state.roll_back_to(last - 1))
    cluster.run(2 * SETTLED_NS)
    assert (cluster.stopped, cluster.warning(), cluster.fees(1)) == ({}, "", [1, 1, 1])


def test_replies_of_an_earlier_round_stop_nobody(sources):
    """They may be from before their senders withdrew their votes."""
    cluster = Cluster(sources)
    cluster.roll(EDITED, 2)
    writes, first_nonces = cluster.replicas[2].writes, []

    def as_in_first_round(flight):
        if isinstance(flight.message, WriteDigests) and flight.source == 2 and flight.message.asked:
            first_nonces.append(flight.message.nonce)
            msgspec.structs.force_setattr(flight.message, "nonce", first_nonces[0])
        return True

    cluster.call(cluster.caller, ServiceCodec(cluster._service).encode("pay", (1,)))
    cluster.run(SETTLED_NS, as_in_first_round)
    assert (cluster.stopped, writes.is_outvoted) == ({}, True)


def test_an_old_reply_with_equal_digests_does_not_end_a_difference(sources):
    cluster = Cluster(sources, durable=False)
    cluster.roll(EDITED, 2)
    cluster.do("pay", 1)
    r0, _, r2 = cluster.replicas
    r0.on_message(2, r2.writes._own(r0.writes._nonce, (r0.state.committed - 1,), asks=False))
    assert [*r0.writes.differences] == [2]


@pytest.mark.thorough
def test_a_rollout_that_goes_on_regardless_and_is_taken_back_twice_keeps_a_majority(sources):
    cluster = Cluster(sources)
    keys = iter(range(1, 100))
    for source, order in [(EDITED, (2, 1, 0)), (SHOP, (2, 1, 0)), (EDITED, (2, 1)), (SHOP, (1, 2))]:
        for index in order:
            if index not in cluster.stopped:
                cluster.roll(source, index)
            elif cluster.replicas[index].edit_check.fingerprint != ServiceMachine(sources.load(source)).user_code.fingerprint:
                cluster.start(source, index)
                cluster.run(15 * SETTLED_NS)
            cluster.do("pay", next(keys), wait_ns=3 * SETTLED_NS)
            assert len(cluster.stopped) <= 1
    assert all(replica.state.machine.service.payments[0].fee == 1 for replica in cluster.replicas)


# Edited types, upgrades and older cluster versions


def test_a_replica_with_edited_types_abstains(sources):
    cluster = Cluster(sources)
    cluster.stop(2)
    cluster.do("pay", 1)
    cluster.start(WITH_FIELD, 2)
    assert "this replica's code differs" in cluster.stopped[2]
    assert cluster.ports[2].records, "its data is not distrusted"
    assert not cluster.replicas[2].state.has_write_digest
    cluster.start(SHOP, 2)
    cluster.do("pay", 2)
    assert (cluster.stopped, cluster.replicas[2].transfer.copied_from) == ({}, 2)


def test_an_added_field_gives_equal_digests_after_the_normalization(sources):
    cluster = Cluster(sources)
    cluster.stop(0)
    for index in (1, 2):
        cluster.crash(index)
    cluster.start(WITH_FIELD, 0, 1, 2)
    cluster.do("forget", 0)
    digests = {replica.state.write_digest_at(replica.state.committed) for replica in cluster.replicas}
    assert (cluster.stopped, digests) == ({}, {0})


def test_an_upgrade_that_makes_the_data_equal_ends_the_difference(sources):
    cluster = Cluster(sources)
    cluster.set_surcharges(1, 2, 3)
    cluster.do("pay", 1)
    upgrade = "    version = 2\n\n    def upgrade(self, old: int) -> None:\n        self.payments.clear()\n"
    cluster.roll(SHOP + upgrade, 0, 1, 2)
    cluster.run(8 * SETTLED_NS)
    assert (cluster.replicas[0].state.configuration.version, cluster.stopped, cluster.warning()) == (2, {}, "")


def test_below_version_5_outcomes_have_only_results_and_the_rise_finds_different_data(sources, monkeypatch):
    monkeypatch.setattr("stretto.testing.stage.BOOTSTRAP", Start(bootstrap=True, cluster_version=4))
    cluster = Cluster(sources)
    cluster.set_surcharges(1, 2, 3)
    cluster.do("pay", 1)
    assert max(record.digest for record in cluster.ports[0].records if isinstance(record, Outcome)) < 2**32
    assert cluster.warning() == ""
    leader = cluster.replicas[cluster.replicas[0].leader]
    assert leader.versions.raise_cluster_version(5, range(3)) == ""
    leader.advance()
    cluster.run(SETTLED_NS)
    assert "no majority decides" in cluster.warning()
    cluster.do("forget", 1, wait_ns=4 * SETTLED_NS)
    assert (cluster.stopped, cluster.warning()) == ({}, "")


# After a crash


@pytest.mark.parametrize("protocol", ["adaptive", "unreplicated"])
def test_after_a_crash_an_edit_of_acknowledged_data_needs_consent(sources, protocol, monkeypatch):
    n = 3 if protocol == "adaptive" else 1
    cluster = Cluster(sources, protocol, n)
    for index in range(n):
        crash_as_release_0_9(cluster, index)
    records = [list(cluster.ports[index].records) for index in range(n)]
    cluster.start(EDITED, *range(n))
    for index in range(n):
        cluster.ports[index].records = records[index]  # a real host stores nothing after a stop
    assert all("would change what acknowledged calls have stored" in cluster.stopped[index] for index in range(n))
    assert "(calls of pay)" in cluster.stopped[0]
    monkeypatch.setenv(*cluster.stopped[0].rpartition(" ")[2].split("="))
    cluster.start(EDITED, *range(n))
    assert (cluster.stopped, cluster.fees(0)) == ({}, [1000] * n)
    assert cluster.replicas[0].edit_check.edited_methods() == ["pay"]


RENAMED = SHOP.replace("class App", "class Store") + "App = Store\n"
WITH_CELL = SHOP.replace("Payment]()", "Payment]()\n        self.visits = stretto.Cell[int](7)")


@pytest.mark.sampled
@pytest.mark.parametrize("source", [COMMENTED, RENAMED, WITH_CELL], ids=["comment", "renamed class", "added cell"])
def test_after_a_crash_a_harmless_edit_starts_without_a_warning(sources, source):
    cluster = Cluster(sources)
    cluster.stop(0)
    for index in (1, 2):
        cluster.crash(index)
    cluster.start(source, 0, 1, 2)
    cluster.do("pay", 1)
    assert (cluster.stopped, cluster.warning(), cluster.replicas[1].edit_check.edited_methods()) == ({}, "", [])


def test_an_edit_of_an_initial_value_changes_no_data_after_a_crash(sources):
    cluster = Cluster(sources, source=WITH_CELL)
    cluster.crash(2)
    cluster.start(WITH_CELL.replace("(7)", "(8)"), 2)
    assert (cluster.stopped, cluster.replicas[2].state.machine.service.visits.value) == ({}, 7)


def test_different_initial_values_are_found_and_end_with_their_first_change(sources):
    source = WITH_CELL.replace("(7)", "(id(self))").replace("self.payments.pop(key, None)", "self.visits.value = key")
    cluster = Cluster(sources, source=source)
    assert "no majority decides" in cluster.warning()
    cluster.do("forget", 1, wait_ns=4 * SETTLED_NS)
    assert (cluster.stopped, cluster.warning()) == ({}, "")


@pytest.mark.parametrize("method", ["forget", "pay"], ids=["first call", "second call"])
def test_a_call_whose_digest_was_not_stored_yet_is_still_named_after_an_edit(sources, method):
    cluster = Cluster(sources)
    cluster.do(method, 0)
    crash_as_release_0_9(cluster, 2)
    records = cluster.ports[2].records
    del records[max(index for index, record in enumerate(records) if isinstance(record, Request)) + 1 :]
    records.append(next(record for record in reversed(records) if isinstance(record, Outcome)))  # that of the call before
    cluster.start(COMMENTED, 2)
    assert methods_without_effects(cluster.replicas[2]) == [method]


@pytest.mark.parametrize(
    ("before", "after", "cause"),
    [(SHOP, SHOP, "another library, data file or environment"), (WITH_CLOCK, WITH_CLOCK + "# a comment", "the edited code")],
    ids=["unedited", "edited, with a clock"],
)
def test_another_data_file_does_not_rewrite_calls_after_a_crash(sources, before, after, cause):
    cluster = Cluster(sources, source=before)
    crash_as_release_0_9(cluster, 2)
    cluster.start(after, 2, surcharge=5)
    assert cluster.stopped[2].startswith(f"{cause} would change what acknowledged calls have stored")


def crashed_before_release_0_9(sources):
    """A cluster whose service stores a clock, with the records that release 0.8 writes."""
    cluster = Cluster(sources, source=WITH_CLOCK)
    for index in range(3):
        crash_as_release_0_9(cluster, index)
        records = cluster.ports[index].records
        records[:] = [msgspec.structs.replace(each, is_strict=False) if isinstance(each, Outcome) else each for each in records]
    return cluster


def test_a_clock_excuses_no_replay_in_a_cluster_that_this_release_has_begun(sources):
    cluster = Cluster(sources, source=WITH_CLOCK)
    crash_as_release_0_9(cluster, 2)
    cluster.start(WITH_CLOCK, 2, surcharge=5)
    assert "would change what acknowledged calls have stored" in cluster.stopped[2]


def test_an_edit_ends_the_excuse_for_a_clock(sources):
    cluster, edited = crashed_before_release_0_9(sources), WITH_CLOCK + "# a comment"
    for index in range(3):
        cluster.start(edited, index)
    cluster.roll(edited, 2)  # its checkpoint replaces the calls of the old code
    cluster.do("pay", 4)
    crash_as_release_0_9(cluster, 2)
    cluster.start(edited, 2, surcharge=5)
    assert "would change what acknowledged calls have stored" in cluster.stopped[2]


def test_old_data_with_a_clock_returns_from_a_power_cut_whatever_it_stores(sources):
    cluster = crashed_before_release_0_9(sources)
    for index in range(3):
        cluster.start(WITH_CLOCK, index, surcharge=index + 1)
    cluster.do("forget", 1)
    assert (cluster.stopped, cluster.fees(0)) == ({}, [2, 3, 4])
    assert "no majority decides" in cluster.warning()


def test_the_digest_survives_restarts_and_state_transfers(sources):
    cluster = Cluster(sources, checkpoint_operations=4)
    cluster.do("pay", *range(1, 14))
    cluster.roll(SHOP, 1)
    cluster.crash(2)
    cluster.ports[2].records = []
    cluster.start(SHOP, 2)
    cluster.do("forget", 3)
    assert cluster.replicas[2].transfer.checkpoints_installed
    states = [replica.state for replica in cluster.replicas]
    assert {writes_in(state.outcome_at(state.committed)) for state in states} == {states[0].machine.write_digester().total() % 2**30}


def test_digests_are_computed_before_their_undo_data_is_dropped(sources):
    cluster = Cluster(sources, "unreplicated", 1, durable=False)
    state = cluster.replicas[0].state
    cluster.do("pay", 1, 2)
    state.effects.drop_undos(range(state.log.start, state.committed))
    assert state.write_digest_at(state.committed) == state.machine.write_digester().total() % 2**30


def test_nonsense_about_write_digests_is_ignored(sources):
    cluster = Cluster(sources)
    r0 = cluster.replicas[0]
    reply = WriteDigests(r0.group.incarnations, 0, (), {0: -1, r0.state.committed: 2**63, 2**61: 0}, 2**61, 99, False, "")
    for message in (reply, msgspec.structs.replace(reply, asked=(2**61, 0, 0))):
        r0.on_message(1, message)
    cluster.run(SETTLED_NS)
    assert (r0.group.ignored["stale_write_digests"], cluster.stopped, cluster.warning()) == (1, {}, "")


def test_a_restored_cluster_compares_its_writes(sources, monkeypatch):
    state = Cluster(sources).replicas[0].state
    backup = Backup(b"backup", state.cluster_id, list(state.final_records()))
    monkeypatch.setattr("stretto.testing.stage.BOOTSTRAP", Start(bootstrap=True, backup=backup))
    cluster = Cluster(sources)
    cluster.set_surcharges(0, 0, 1)
    cluster.do("pay", 1)
    assert [*cluster.stopped] == [2]


def test_the_containers_of_a_later_version_are_not_digested(sources):
    """Replicas that do not have the new code yet lack them."""
    later = WITH_CELL.replace("(7)", "(7, since=2)") + "    version = 2\n"
    old, new = (ServiceMachine(sources.load(source)).write_digester().total() for source in (SHOP, later))
    assert old == new


def test_a_checkpoint_without_a_digest_replaces_the_digest_of_the_former_state(sources):
    cluster = Cluster(sources)
    cluster.stop(2)
    cluster.do("pay", 1)
    source, receiver = cluster.replicas[0].state, cluster.replicas[2].state
    for record in source.final_records():
        if isinstance(record, StoredChunk):
            receiver.replay(msgspec.structs.replace(record, outcome=results_in(record.outcome)))
    assert receiver.write_digest_at(receiver.committed) in (None, source.write_digest_at(receiver.committed))


def test_consent_to_an_edit_is_needed_only_until_the_new_code_has_stored_a_digest(sources, monkeypatch):
    cluster = Cluster(sources, "unreplicated", 1)
    crash_as_release_0_9(cluster, 0)
    old_records = list(cluster.ports[0].records)
    with monkeypatch.context() as once:
        once.setenv("STRETTO_ACCEPT_EDIT", ServiceMachine(sources.load(EDITED)).user_code.fingerprint)
        cluster.start(EDITED, 0)
    cluster.crash(0)
    cluster.ports[0].records = [*old_records, cluster.replicas[0].edit_check.outcome()]  # its checkpoint was not stored yet
    cluster.start(EDITED, 0)
    assert cluster.stopped == {}


def test_a_difference_ends_when_the_peer_has_lost_that_state(sources):
    cluster = Cluster(sources, durable=False)
    cluster.roll(EDITED, 2)
    cluster.do("pay", 1)
    cluster.stop(2)
    cluster._use(SHOP)
    cluster.restart(2)
    cluster.run(SETTLED_NS, lambda flight: not isinstance(flight.message, WriteDigests))
    assert (cluster.fees(1), cluster.warning()) == ([1, 1, 1], "")
