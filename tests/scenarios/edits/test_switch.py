"""Other code becomes active only when the last replica with the active code is gone, and a fit majority has it."""

import pytest
from epochs import OPERATOR, order

from stretto import catalog
from stretto.core.node import Ended
from stretto.replication.messages import CodeVersion, TransferLeadership, TransferReply
from stretto.services.edits.project import Project
from support.rolling_stage import (
    CONVERTING,
    EDITED,
    EDITED_AGAIN,
    MS,
    NEW_FIELD,
    OLD,
    PAST_GONE_MS,
    SETTLED_MS,
    UPGRADING,
    RollingStage,
    with_previous,
)

pytestmark = pytest.mark.thorough

REPLICATED = [name for name in catalog.protocol_names() if name != "unreplicated"]
PREVIOUS = with_previous(NEW_FIELD)
BREAKING = EDITED.replace("def pay(", "def pay_now(")


def two_appliers(sources, edition=CONVERTING, **options):
    """Replica 0 is the last executor, and leads."""
    stage = RollingStage(sources, **options)
    stage.roll(edition, 2, 1)
    return stage


# Rollouts without a fault


@pytest.mark.parametrize(
    ("edition", "order"), [(EDITED, (0, 1, 2)), (NEW_FIELD, (1, 0, 2)), (CONVERTING, (2, 1, 0))], ids=["method", "field", "upgrade"]
)
def test_old_code_serves_until_its_last_replica_restarts(sources, edition, order):
    stage = RollingStage(sources)
    for index in order[:2]:
        stage.roll(edition, index)
        assert stage.pay() == 1
    stage.wait(PAST_GONE_MS)
    stage.assert_serves(OLD)
    stage.roll(edition, order[2])
    stage.assert_serves(edition)
    assert not stage.events("stopped")


@pytest.mark.parametrize("protocol", REPLICATED)
@pytest.mark.parametrize("edition", [CONVERTING, PREVIOUS], ids=["upgrade", "previous"])
def test_rolling_restart_ends_with_the_new_version_in_every_protocol(sources, protocol, edition):
    stage = RollingStage(sources, protocol)
    stage.roll(edition, 2)
    assert stage.pay() == 1
    stage.roll(edition, 1, 0)
    stage.assert_serves(edition)
    assert stage.configuration.version == 2


@pytest.mark.parametrize(("protocol", "n"), [*((name, 3) for name in REPLICATED), ("unreplicated", 1), ("adaptive", 1)])
def test_stop_and_start_switches_at_once_in_every_protocol(sources, protocol, n):
    stage = RollingStage(sources, protocol, n)
    stage.exit(*range(n))
    stage.lose()
    stage.start(CONVERTING, *range(n))
    assert stage.pay(within_ms=1_000) == 2
    stage.assert_serves(CONVERTING)
    assert stage.configuration.version == 2


def test_appliers_go_back_without_a_switch(sources):
    stage = two_appliers(sources)
    assert stage.pay() == 1
    stage.roll(OLD, 1, 2, 0)
    stage.assert_serves(OLD)


@pytest.mark.parametrize("is_leaving", [False, True])
def test_exit_of_the_last_executor_switches_without_a_timeout(sources, is_leaving):
    stage = two_appliers(sources, EDITED)
    for peer in (1, 2):
        stage.send(0, peer, Ended(is_leaving=is_leaving))
    if not is_leaving:
        stage.crash(0)
    stage.wait(1)
    assert stage.active == EDITED


# Executors that only seem to be gone


@pytest.mark.parametrize("duration_ms", [250, 600, 1_000])
def test_executor_that_is_cut_off_briefly_keeps_its_code_active(sources, duration_ms):
    stage = two_appliers(sources)
    stage.isolate(0)
    stage.wait(duration_ms)
    stage.heal()
    stage.wait(PAST_GONE_MS)
    stage.assert_serves(OLD)


@pytest.mark.parametrize(("duration_ms", "active"), [(600, OLD), (PAST_GONE_MS, CONVERTING)], ids=["briefly", "for long"])
def test_two_executors_of_five_are_cut_off(sources, duration_ms, active):
    stage = RollingStage(sources, n=5)
    stage.roll(CONVERTING, 4, 3, 2)
    stage.isolate(0, 1)
    stage.wait(duration_ms)
    stage.heal()
    stage.assert_serves(active)


@pytest.mark.parametrize("delay_ms", [0, 800])
def test_power_cut_amid_a_rollout_keeps_the_old_code_active(sources, delay_ms):
    stage = two_appliers(sources)
    for index in range(3):
        stage.crash(index)
    stage.lose()
    stage.start(CONVERTING, 2, 1)
    stage.wait(delay_ms)
    stage.start(OLD, 0)
    stage.wait(PAST_GONE_MS)
    stage.assert_serves(OLD)


def test_canary_alone_never_switches(sources):
    stage = RollingStage(sources)
    stage.roll(CONVERTING, 2)
    stage.exit(1)
    stage.isolate(0)
    stage.wait(PAST_GONE_MS)
    stage.heal()
    stage.roll(OLD, 0)
    stage.assert_serves(OLD)


def test_lost_report_of_an_executor_is_asked_for_again(sources):
    stage = RollingStage(sources)
    stage.roll(EDITED, 1)
    stage.exit(0)
    stage.run(MS, lambda flight: not isinstance(flight.message, CodeVersion))
    assert stage.pay(within_ms=SETTLED_MS) == 1


# Executors that are gone


@pytest.mark.parametrize("edition", [EDITED, CONVERTING], ids=["method", "upgrade"])
def test_lost_executor_pauses_calls_for_under_two_seconds(sources, edition):
    """It then returns as an applier, or exits if it cannot hold the data."""
    stage = two_appliers(sources, edition)
    stage.isolate(0)
    stage.wait(PAST_GONE_MS)
    assert stage.active == edition
    stage.heal()
    stage.assert_serves(edition)
    stage.wait(1_000)
    assert (0 in stage.nodes) == (edition is EDITED)


@pytest.mark.parametrize(("edited", "active"), [((2,), OLD), ((2, 1), EDITED)], ids=["one of two", "the last"])
def test_executor_that_sends_but_hears_nothing_is_passed_over(sources, edited, active):
    stage = RollingStage(sources)
    stage.roll(EDITED, *edited)
    stage.cut = {(other, 0) for other in stage.ports}
    stage.wait(PAST_GONE_MS + 1_000)
    stage.assert_serves(active)


def test_last_executor_with_a_full_disk_is_passed_over(sources):
    stage = two_appliers(sources, EDITED)
    stage.ports[0].room_bytes = 0
    stage.wait(PAST_GONE_MS + 500)
    stage.assert_serves(EDITED)


def test_lead_passes_to_the_majority_of_another_code(sources):
    stage = RollingStage(sources, n=5)
    stage.roll(EDITED, 4, 3, 2)
    stage.roll(EDITED_AGAIN, 1)
    stage.exit(0)
    stage.assert_serves(EDITED)


def test_three_names_wait_until_a_majority_has_one(sources):
    stage = RollingStage(sources)
    for index, edition in ((2, EDITED), (1, EDITED_AGAIN), (0, NEW_FIELD)):
        stage.roll(edition, index)
    view = stage.replicas[0].view
    assert stage.pay(within_ms=PAST_GONE_MS) is None
    assert stage.replicas[0].view == view
    stage.roll(EDITED, 1)
    stage.assert_serves(EDITED)


def test_code_that_the_judge_refuses_never_counts(sources):
    """A host would refuse these starts, unless the active code has changed since."""
    stage = two_appliers(sources, BREAKING)
    assert "cannot replace the active code" in stage.replicas[1].metrics()["unfit_reason"]
    stage.exit(0)
    stage.wait(PAST_GONE_MS)
    stage.start(OLD, 0)
    stage.assert_serves(OLD)


def test_applier_is_judged_again_after_a_switch(sources):
    with_query = EDITED + "\n    @stretto.query\n    def count(self) -> int:\n        return len(self.payments)\n"
    stage = RollingStage(sources)
    stage.roll(with_query, 2, 1)
    stage.roll(EDITED_AGAIN, 0)
    stage.assert_serves(with_query)
    assert not stage.replicas[0].metrics()["is_fit"]
    assert 0 in stage.nodes


def test_consent_reaches_the_peers_with_the_same_code(sources):
    stage = two_appliers(sources, BREAKING)
    stage.replicas[2].state.user_code.accepted = frozenset([stage.configuration.code])
    stage.wait(2_500)
    stage.exit(0)
    stage.wait(SETTLED_MS)
    assert stage.active == BREAKING


# The lead stays with the active code


@pytest.mark.parametrize("edited", [(), (2, 1)], ids=["no applier", "two appliers"])
def test_leader_that_hears_no_client_yields_to_no_applier(sources, edited):
    stage = RollingStage(sources)
    stage.roll(EDITED, *edited)
    view = stage.replicas[0].view
    stage.cut = {(address, 0) for address in stage.ports if address >= 3}
    for _ in range(20):
        assert stage.pay() == 1
    assert stage.replicas[0].view - view == (0 if edited else 1)


def test_deposed_leader_does_not_get_the_lead_back_from_a_canary(sources):
    stage = RollingStage(sources)
    stage.roll(EDITED, 1)
    stage.replicas[0].view_change.start_led_by(1, "scenario")
    stage.wait(SETTLED_MS)
    assert stage.replicas[2].group.is_leader
    stage.assert_serves(OLD)


def test_lead_does_not_bounce_off_an_executor_that_lags(sources):
    """It needs a checkpoint, which an applier with other stored types cannot give."""
    stage = RollingStage(sources, checkpoint_operations=4)
    stage.roll(NEW_FIELD, 2)
    stage.exit(1)
    assert all(stage.pay() for _ in range(30))
    stage.exit(0)
    stage.roll(OLD, 1)
    assert len(stage.events("view change")) < 50
    stage.roll(OLD, 2)
    stage.assert_serves(OLD)


def test_operator_cannot_move_the_lead_to_an_applier(sources):
    stage = two_appliers(sources, EDITED)
    order(stage.replicas[0], OPERATOR, TransferLeadership(1, 2))
    (reply,) = stage.waiting(TransferReply)
    assert "does not run the active code" in reply.message.reason


# A crash amid the rollout


@pytest.mark.parametrize("victim", [1, 2])
def test_applier_with_a_new_field_is_lost(sources, victim):
    stage = two_appliers(sources, NEW_FIELD)
    stage.wait(PAST_GONE_MS)
    stage.crash(victim)
    stage.assert_serves(OLD)


@pytest.mark.parametrize("victim", [1, 2])
def test_applier_is_lost_before_the_switch_is_committed(sources, victim):
    stage = two_appliers(sources, NEW_FIELD)
    stage.exit(0)
    while not stage.replicas[victim].state.is_sealed:
        stage.deliver_one(stage.in_flight[0])
    stage.crash(victim)
    stage.start(NEW_FIELD, 0)
    stage.wait(PAST_GONE_MS)
    stage.assert_serves(NEW_FIELD)


def test_field_that_a_library_adds_makes_an_applier(sources, monkeypatch):
    """No fingerprint covers a library, but the description has its records."""
    monkeypatch.setattr(Project, "fingerprint", lambda project: "00000000")
    stage = RollingStage(sources)
    stage.roll(NEW_FIELD, 2)
    assert stage.replicas[2].state.is_applier
    stage.exit(1)
    stage.assert_serves(OLD)


@pytest.mark.parametrize("victim", [1, 2])
def test_applier_in_memory_crashes_and_recovers(sources, victim):
    stage = two_appliers(sources, PREVIOUS, durable=False)
    stage.wait(PAST_GONE_MS)
    stage.crash(victim)
    stage.start(PREVIOUS, victim)
    stage.assert_serves(OLD)


def test_large_effect_reaches_a_canary_that_the_majority_needs(sources):
    stage = RollingStage(sources, max_request_bytes=4_096, max_transfer_bytes=8_192, max_stream_bytes=65_536)
    stage.roll(EDITED, 2)
    stage.exit(1)
    assert stage.pay(size=100_000) == 1
    stage.roll(EDITED, 1)
    stage.assert_serves(OLD)


# Switches that keep the version


@pytest.mark.parametrize("durable", [True, False], ids=["disk", "memory"])
def test_version_with_previous_rises_only_once_all_replicas_have_it(sources, durable):
    stage = two_appliers(sources, PREVIOUS, durable=durable)
    stage.exit(0)
    stage.assert_serves(PREVIOUS)
    assert (stage.configuration.version, stage.pay()) == (1, 1)
    stage.roll(PREVIOUS, 0)
    assert (stage.configuration.version, stage.pay()) == (2, 2)
    assert stage.configuration.description == stage.replicas[0].state.user_code.encoded_description(2)


def test_unjudged_start_with_other_types_in_memory_exits_before_it_counts_as_recovered(sources):
    """Two such replicas would be left with the only copies of the state, which the active code could not take."""
    stage = RollingStage(sources, durable=False)
    stage.roll(NEW_FIELD, 2)
    assert len(stage.events("stopped")) == 1
    stage.roll(OLD, 2)
    stage.assert_serves(OLD)


def test_upgrade_that_would_come_after_calls_in_memory_is_refused(sources):
    stage = two_appliers(sources, UPGRADING, durable=False)
    assert not stage.replicas[1].metrics()["is_fit"]
    stage.exit(0)
    assert stage.pay(within_ms=PAST_GONE_MS) is None
    stage.roll(OLD, 0)
    stage.assert_serves(OLD)
    assert not stage.upgrades
