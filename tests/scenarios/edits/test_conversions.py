"""Only its own code runs a conversion of the data. Other code gets its checkpoint, or its failure."""

import msgspec
import pytest
from msgspec.structs import replace

from stretto.replication.messages import CONFIGURATION, Offer, Request, StartView, StoredChunk, ViewBegins, ViewEntered
from stretto.replication.rsm.config_entries import encode_configuration
from support.applier_stage import CORRECTED, MS, NEW_FIELD, NEW_METHOD, OLD, SETTLED_NS, SWITCH_NS, UPGRADE, Cluster

pytestmark = pytest.mark.thorough


def before_the_switch(sources, source=UPGRADE, n=3):
    """Replicas 1 and 2 have the new code, and the last executor has crashed."""
    cluster = Cluster(sources, n=n)
    cluster.roll(source, 1, 2)
    cluster.crash(0)
    return cluster


def sealed(cluster):
    return [index for index in cluster.running() if cluster.replicas[index].state.is_sealed]


def with_uncommitted_conversion(sources, holders):
    """The power has failed when this many replicas had the entry. Returns the cluster, and these."""
    cluster = before_the_switch(sources)
    cluster.run_until(lambda: len(sealed(cluster)) == holders, lambda flight: not isinstance(flight.message, ViewEntered))
    found = sealed(cluster)
    cluster.cut_power()
    return cluster, found


def without_checkpoints(sources):
    """Replicas 1 and 2 have committed the conversion, and cannot write its checkpoint."""
    cluster = before_the_switch(sources)
    for index in (1, 2):
        cluster.ports[index].compact = lambda records: None
    cluster.run_until(lambda: not cluster.appliers())
    return cluster


def start_all(cluster, source, **options):
    for index in range(3):
        cluster.start(index, source, **options)
    cluster.run(2 * SWITCH_NS)


def test_other_code_fetches_the_checkpoint_of_a_conversion(sources):
    cluster = before_the_switch(sources)
    assert cluster.pay(1) == 2
    cluster.roll(CORRECTED, 0)
    assert (cluster.fees(), cluster.appliers(), cluster.events("checkpoint installed")) == ({0: 100, 1: 2}, [0], [0])


def test_other_code_stays_outside_a_view_whose_log_ends_with_a_conversion(sources):
    cluster = Cluster(sources, n=5)
    cluster.roll(UPGRADE, 1, 2, 3)
    cluster.roll(CORRECTED, 4)
    cluster.forget_restarts()
    cluster.crash(0)
    cluster.run_until(lambda: len(sealed(cluster)) == 3, lambda flight: not isinstance(flight.message, ViewEntered))
    assert cluster.deliver(StartView, to=4)
    assert sealed(cluster) == [1, 2, 3]
    view = cluster.replicas[1].view
    assert (cluster.fees(), cluster.appliers(), cluster.replicas[4].view) == ({0: 100}, [4], view)


@pytest.mark.parametrize("source", [NEW_FIELD.replace("size)", "size, 'a note')"), UPGRADE], ids=["field", "upgrade"])
def test_a_replica_that_cannot_hold_the_converted_data_stops(sources, source):
    cluster = before_the_switch(sources, source)
    cluster.pay(1)
    cluster.roll(OLD, 0)
    assert f"code {cluster.replicas[1].state.own_code} is active" in cluster.ports[0].stopped


def test_replicas_outside_a_view_start_another_if_its_converting_leader_fails(sources):
    cluster = Cluster(sources)
    group, state = cluster.replicas[0].group, cluster.replicas[0].state
    view, wanted = group.view + 3, replace(state.configuration, version=2, code="other")
    entry = Request(0, CONFIGURATION, view, 0, 0, (encode_configuration(wanted),))
    cluster.crash(0)
    start_view = StartView(group.incarnations, view, state.committed, state.log.last_hash, (entry,), group.incarnations)
    for index in (1, 2):
        cluster.send(0, index, replace(start_view, offer=Offer(state.committed + 1, (None,))))
    assert cluster.pay(1) == 1


def test_a_start_refuses_the_conversion_of_other_code_without_its_checkpoint(sources):
    cluster = without_checkpoints(sources)
    name = cluster.replicas[1].state.own_code
    cluster.cut_power()
    assert cluster.start(1, CORRECTED).metrics()["converting_code"] == name
    assert name in cluster.ports[1].stopped
    start_all(cluster, UPGRADE)
    assert cluster.fees() == {0: 100}


def test_a_fetched_checkpoint_on_the_disk_replaces_the_conversion_before_it(sources):
    cluster = without_checkpoints(sources)
    cluster.pay(1)
    cluster.fees()
    cluster.ports[1].records += [record for record in cluster.replicas[2].final_records() if isinstance(record, StoredChunk)]
    cluster.cut_power()
    cluster.start(1, CORRECTED)
    assert (cluster.ports[1].stopped, cluster.fees_at(1)) == (None, {0: 100, 1: 2})


def test_a_leader_drops_the_conversion_of_other_code_that_a_majority_lacks(sources):
    cluster, (holder,) = with_uncommitted_conversion(sources, holders=1)
    start_all(cluster, OLD)
    assert cluster.replicas[holder].group.is_leader
    assert cluster.pay(1) == 1
    assert cluster.fees() == {0: 1, 1: 1}


def test_a_conversion_that_may_be_committed_waits_for_its_code(sources):
    cluster, holders = with_uncommitted_conversion(sources, holders=2)
    name = cluster.replicas[1].state.own_code
    start_all(cluster, CORRECTED)
    assert sealed(cluster) == holders
    assert name in {replica.metrics()["awaited_code"] for replica in cluster.replicas}
    for index in holders:
        cluster.start(index, UPGRADE)
    cluster.run(2 * SWITCH_NS)
    assert cluster.fees() == {0: 100}


def test_other_code_fetches_a_conversion_that_was_committed_while_it_was_down(sources):
    """Its own log ends with that entry, but committing it there would run the wrong `upgrade`."""
    cluster = before_the_switch(sources)
    cluster.run_until(lambda: len(cluster.appliers()) == 1, lambda flight: not isinstance(flight.message, ViewBegins))
    (late,) = sealed(cluster)
    cluster.crash(late)
    cluster.roll(UPGRADE, 0)
    cluster.pay(1)
    cluster.roll(CORRECTED, late)
    assert (cluster.fees(), cluster.appliers()) == ({0: 100, 1: 2}, [late])


def failed_at_the_entry(sources):
    """The upgrade has passed its trials, and failed at the entry."""
    cluster = before_the_switch(sources)
    cluster.run_until(lambda: sealed(cluster))
    for index in (1, 2):
        cluster.replicas[index].state.machine.service.failures[:] = [True] * 9
    cluster.run_until(lambda: all(cluster.replicas[index].state.attempted == 2 for index in (1, 2)))
    cluster.run(10 * MS)
    return cluster


def test_the_old_code_passes_a_conversion_that_has_failed(sources):
    cluster = failed_at_the_entry(sources)
    cluster.roll(OLD, 0)
    assert cluster.pay(1) == 1
    assert (cluster.fees(), cluster.events("checkpoint installed")) == ({0: 1, 1: 1}, [])


@pytest.mark.parametrize(("source", "fees"), [(OLD, {0: 1, 1: 1}), (CORRECTED, {0: 200, 1: 2})], ids=["old", "corrected"])
def test_any_code_starts_after_a_conversion_that_has_failed(sources, source, fees):
    cluster = failed_at_the_entry(sources)
    cluster.cut_power()
    start_all(cluster, source)
    cluster.pay(1)
    assert cluster.fees() == fees


def test_with_consent_corrected_code_runs_a_conversion_that_no_call_follows(sources):
    """As after an `upgrade` that has ended its process."""
    cluster, _ = with_uncommitted_conversion(sources, holders=2)
    start_all(cluster, CORRECTED, accepts_edit=True)
    cluster.pay(1)
    assert (cluster.fees(), cluster.appliers()) == ({0: 200, 1: 2}, [])


def test_corrected_code_is_fit_on_the_checkpoint_that_it_has_converted_elsewhere(sources):
    cluster, _ = with_uncommitted_conversion(sources, holders=2)
    cluster.start(1, CORRECTED, accepts_edit=True)
    cluster.start(2, UPGRADE)
    cluster.run_until(lambda: cluster.replicas[1].state.substituted_code, lambda flight: not isinstance(flight.message, ViewBegins))
    cluster.crash(2)
    cluster.run(SETTLED_NS)
    for index in (0, 2):
        cluster.start(index, CORRECTED, accepts_edit=True)
    cluster.pay(1)
    assert (cluster.fees(), cluster.appliers()) == ({0: 200, 1: 2}, [])


@pytest.mark.parametrize("survivor", range(3))
def test_faulty_code_that_survives_its_conversion_serves_nothing_beside_the_corrected_one(sources, survivor):
    cluster, _ = with_uncommitted_conversion(sources, holders=2)
    for index in range(3):
        cluster.start(index, UPGRADE if index == survivor else CORRECTED, accepts_edit=index != survivor)
    assert cluster.outcome(cluster.call(cluster.caller, msgspec.msgpack.encode(("fees",)))) == {0: 200}


def test_corrected_code_neither_stores_its_conversion_nor_applies_the_named_codes_calls_to_it(sources):
    cluster = without_checkpoints(sources)
    cluster.run(SETTLED_NS)
    state = cluster.start(2, CORRECTED, accepts_edit=True).state
    cluster.run(SWITCH_NS)
    cluster.send_payment(1)
    cluster.run(SETTLED_NS)
    assert (cluster.fees_at(1), cluster.fees_at(2), state.may_store) == ({0: 100, 1: 2}, {0: 200}, False)


def test_no_consent_covers_a_conversion_that_a_call_follows(sources):
    cluster = without_checkpoints(sources)
    cluster.pay(1)
    cluster.cut_power()
    assert cluster.start(1, CORRECTED, accepts_edit=True).state.converting_code
    assert cluster.ports[1].stopped


def test_no_consent_covers_a_conversion_that_a_call_follows_at_the_others(sources):
    """That call's effect fits only what the other `upgrade` has stored."""
    cluster = without_checkpoints(sources)
    cluster.crash(1)
    cluster.roll(UPGRADE, 0)
    cluster.pay(1)
    assert cluster.start(1, CORRECTED, accepts_edit=True).state.substituted_code
    cluster.run(SWITCH_NS)
    assert (cluster.fees(), cluster.appliers()) == ({0: 100, 1: 2}, [1])


def test_a_switch_that_converts_nothing_needs_no_checkpoint(sources):
    cluster = before_the_switch(sources, NEW_METHOD)
    cluster.pay(1)
    cluster.roll(OLD, 0)
    assert (cluster.fees(), cluster.appliers(), cluster.events("checkpoint installed")) == ({0: 1, 1: 2}, [0], [])
