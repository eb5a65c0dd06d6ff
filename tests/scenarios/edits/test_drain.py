"""Replicas stop in order while clients call. Edited code follows, and must not execute an answered call again."""

import pytest

from stretto import catalog
from stretto.core.node import Ended
from stretto.replication.edits.drain import LINGER_NS, MAX_DRAIN_NS
from stretto.replication.edits.edit_check import MAX_LEAVING_NS
from stretto.replication.gate import Intake
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import Stage
from support.edited_services import BOOKINGS, WITH_FEE
from support.old_logs import without_effects

MS = 1_000_000
STEP_NS = 10 * MS
REPLICATED = [name for name in catalog.protocol_names() if name != "unreplicated"]


class Cluster(Stage):
    """A cluster on disk, whose client makes a call at each step."""

    def __init__(self, service, n=3, protocol="adaptive"):
        self.service, self.keys = service, {}
        super().__init__(catalog.protocol(protocol), n, lambda: ServiceMachine(self.service), durable=True)
        self.run(100 * MS)
        self.caller = self.client()
        self.load(3 * STEP_NS)

    def charge(self):
        key = len(self.keys)
        self.keys[self.call(self.caller, ServiceCodec(self.service).encode("charge", (key, 100)))] = key

    def load(self, duration_ns, keep=lambda flight: True):
        """Ends just after a call, which the followers have not seen committed."""
        for _ in range(duration_ns // STEP_NS):
            self.run(STEP_NS, keep)
            self.charge()
            self.settle(keep)

    def answered(self):
        return {key for handle, key in self.keys.items() if isinstance(self.results.get(handle), bytes)}

    def stop(self, *indices, keep=lambda flight: True):
        """Stop these replicas together, as their hosts would. Returns the time that this has taken."""
        began_ns, leaving = self.now_ns, set(indices)
        for index in indices:
            self.replicas[index].drain.begin()
        while leaving:
            self.load(STEP_NS, keep)
            for index in [index for index in sorted(leaving) if self.replicas[index].drain.is_over]:
                leaving.remove(index)
                self.exit(index)
        return self.now_ns - began_ns

    def exit(self, index):
        self.crash(index)
        self.ports[index].records = list(self.replicas[index].final_records())
        for peer in self.replicas[index].group.peers:
            self.send(index, peer, Ended())

    def committed_keys(self, index):
        """Only for a replica that has exited: its machine has the committed state then."""
        return {key for key in self.keys.values() if key in self.replicas[index].state.machine.service.bookings}

    def refusals(self):
        return sum(event.startswith("refuses requests") for _, event, _ in self.reports)


def check_stops_in_a_row(sources, n, protocol, order):
    cluster = Cluster(sources.load(BOOKINGS), n, protocol)
    for index in order:
        cluster.stop(index)
        cluster.load(100 * MS)
    answered = cluster.answered()
    assert len(answered) > 10
    assert all(answered <= cluster.committed_keys(index) for index in order[n // 2 :])
    cluster.service = sources.load(WITH_FEE)
    for index in range(n):
        assert cluster.restart(index).edit_check.was_stopped_cleanly
    cluster.run(500 * MS)
    for replica in cluster.replicas:
        assert {replica.state.machine.service.bookings[key].total for key in answered} == {100}


@pytest.mark.thorough
@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0), (1, 0, 2), (0, 1, 2, 3, 4), (4, 3, 2, 1, 0)], ids=str)
def test_stops_in_a_row_change_no_answered_call(sources, order):
    check_stops_in_a_row(sources, len(order), "adaptive", order)


@pytest.mark.thorough
@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0)], ids=str)
@pytest.mark.parametrize("protocol", [name for name in REPLICATED if name != "adaptive"])
def test_every_protocol_drains(sources, protocol, order):
    check_stops_in_a_row(sources, 3, protocol, order)


def test_a_follower_drains_after_a_crash_that_nobody_has_told_it_of(sources):
    cluster = Cluster(sources.load(BOOKINGS))
    cluster.crash(2)
    cluster.stop(1)
    assert cluster.answered() <= cluster.committed_keys(1)
    assert cluster.replicas[0].state.committed == cluster.replicas[0].state.log.last


@pytest.mark.thorough
@pytest.mark.parametrize("n", [3, 5])
def test_a_rolling_restart_refuses_no_request_and_only_lingers(sources, n):
    """A follower is not told that another one is back, so it must not count on exit notifications."""
    cluster = Cluster(sources.load(BOOKINGS), n)
    for index in reversed(range(n)):
        assert cluster.stop(index) <= LINGER_NS + 2 * STEP_NS
        cluster.load(STEP_NS)
        assert cluster.restart(index).edit_check.was_stopped_cleanly
        cluster.load(100 * MS)
    assert cluster.refusals() == 0
    assert cluster.answered() == set(cluster.keys.values())


@pytest.mark.sampled
@pytest.mark.parametrize("n", [3, 1, 5])
def test_replicas_that_stop_together_commit_all_calls(sources, n):
    cluster = Cluster(sources.load(BOOKINGS), n)
    assert cluster.stop(*range(n)) <= (LINGER_NS if n > 1 else 0) + 3 * STEP_NS
    assert all(cluster.answered() <= cluster.committed_keys(index) for index in range(n))


def test_an_unfinished_drain_counts_as_a_crash(sources):
    cluster = Cluster(sources.load(BOOKINGS))
    cluster.crash(1)
    cluster.crash(2)
    cluster.replicas[0].drain.begin()
    cluster.run(MAX_DRAIN_NS - 2 * STEP_NS)
    assert not cluster.replicas[0].drain.is_over
    cluster.run(4 * STEP_NS)
    assert cluster.replicas[0].drain.is_over
    cluster.exit(0)
    assert cluster.answered() - cluster.committed_keys(0)
    cluster.ports[0].records = without_effects(cluster.ports[0].records)
    cluster.service = sources.load(WITH_FEE)
    check = cluster.restart(0).edit_check
    assert (check.was_stopped_cleanly, check.unconfirmed_methods()) == (False, ["charge"])


@pytest.mark.thorough
def test_the_last_replica_refuses_requests_until_a_majority_is_back(sources):
    """It would otherwise fill its log with calls that cannot commit, and its own stop would count as a crash."""
    cluster = Cluster(sources.load(BOOKINGS))
    cluster.stop(2)
    cluster.stop(1)
    cluster.load(MAX_LEAVING_NS + 100 * MS)
    assert cluster.replicas[0].gate.intake is Intake.CLOSED
    cluster.restart(1)
    before = len(cluster.answered())
    cluster.load(500 * MS)
    assert len(cluster.answered()) > before
    assert "drain" not in cluster.ports[0].timers


@pytest.mark.thorough
def test_false_announcements_stop_calls_only_for_a_while(sources):
    cluster = Cluster(sources.load(BOOKINGS))
    for member in (1, 2):
        cluster.send(member, 0, Ended(is_leaving=True))
    cluster.run(STEP_NS)
    assert cluster.replicas[0].gate.intake is Intake.CLOSED
    cluster.run(MAX_LEAVING_NS + 100 * MS)
    assert all(replica.gate.intake is Intake.OPEN for replica in cluster.replicas)
