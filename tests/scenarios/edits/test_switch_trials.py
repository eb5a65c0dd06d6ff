"""An `upgrade` is tried before its switch, so that its failure leaves a cluster that the old or the corrected files can start."""

import pytest

from stretto.core.node import Busy
from stretto.replication.messages import CONFIGURATION, DoViewChange, Request
from support.rolling_stage import CONVERTING, OLD, PAST_GONE_MS, SETTLED_MS, RollingStage, failing

pytestmark = pytest.mark.thorough

REMEDIES = pytest.mark.parametrize("remedy", [OLD, CONVERTING], ids=["old", "corrected"])


def two_appliers(sources, edition=CONVERTING):
    stage = RollingStage(sources)
    stage.roll(edition, 2, 1)
    assert stage.pay() == 1
    return stage


def runs(stage):
    return [index for index, _, _ in stage.upgrades]


def test_trial_changes_nothing(sources):
    stage = RollingStage(sources)
    stage.roll(CONVERTING, 2)
    machine = stage.replicas[2].state.machine
    assert runs(stage) == [2]
    assert stage.replicas[2].metrics()["is_fit"]
    assert (machine.version, machine.service.drawn.value, machine.events) == (1, (0, 0.0), [])


def test_entry_has_the_time_and_the_seed_of_the_last_trial(sources):
    stage = two_appliers(sources)
    stage.upgrades.clear()
    stage.exit(0)
    stage.assert_serves(CONVERTING)
    assert sorted(runs(stage)) == [1, 1, 2]
    assert {(time_ns, drawn) for _, time_ns, drawn in stage.upgrades} == {stage.replicas[2].state.machine.service.drawn.value}


def test_followers_need_not_wait_for_the_leaders_conversion(sources):
    stage = two_appliers(sources)
    stage.exit(0)
    stage.settle()
    assert [stage.replicas[index].state.configuration.version for index in (1, 2)] == [1, 2]
    stage.assert_serves(CONVERTING)


def test_stop_and_start_needs_no_second_trial(sources):
    stage = RollingStage(sources)
    stage.exit(0, 1, 2)
    stage.lose()
    stage.start(CONVERTING, 0, 1, 2)
    stage.assert_serves(CONVERTING)
    assert max(map(runs(stage).count, range(3))) == 2


def test_old_trial_does_not_give_the_entry_its_time(sources):
    stage = RollingStage(sources)
    stage.roll(CONVERTING, 2, 1)
    stage.wait(6_000)
    exited_ns = stage.ports[0].wall_ns
    stage.exit(0)
    stage.assert_serves(CONVERTING)
    assert stage.replicas[1].state.machine.service.drawn.value[0] >= exited_ns


def test_failed_trial_halts_the_rollout_while_the_old_code_serves(sources):
    stage = two_appliers(sources, failing("not self.payments"))
    metrics = stage.replicas[2].metrics()
    assert not metrics["is_fit"]
    assert "`upgrade` fails on the present data (" in metrics["unfit_reason"]
    stage.wait(PAST_GONE_MS)
    stage.assert_serves(OLD)
    assert sorted(runs(stage)) == [1, 2]


@pytest.mark.parametrize(("cause", "remedy"), [("data", OLD), ("time", OLD), ("time", CONVERTING)], ids=["data", "time", "time, corrected"])
def test_upgrade_that_fails_only_at_the_switch_leaves_no_entry(sources, cause, remedy):
    stage = RollingStage(sources)
    edition = failing("len(self.payments) < 2" if cause == "data" else f"self.now_ns < {stage.ports[0].wall_ns + 2_000_000_000}")
    stage.roll(edition, 2, 1)
    assert all(replica.metrics()["is_fit"] for replica in stage.replicas)
    if cause == "data":
        assert stage.pay()
    else:
        stage.wait(6_000)
    stage.roll(edition, 0)
    assert stage.pay(within_ms=PAST_GONE_MS) is None
    assert [replica.state.attempted for replica in stage.replicas] == [1, 1, 1]
    assert max(map(runs(stage).count, range(3))) <= 2
    stage.roll(remedy, 0, 1, 2)
    stage.assert_serves(remedy)


def test_upgrade_is_tried_again_on_corrected_data(sources):
    edition = failing("len(self.payments) > 1")
    stage = two_appliers(sources, edition)
    assert not stage.replicas[1].metrics()["is_fit"]
    stage.exit(0)
    stage.assert_serves(edition)


@REMEDIES
def test_upgrade_that_fails_at_its_entry_despite_its_trial_is_not_repeated_for_ever(sources, remedy):
    def fail_at_entry(index):
        state = stage.replicas[index].state
        assert state.log.entry_at(state.log.last).session != CONFIGURATION or state.results_at(state.log.last) is not None

    stage = two_appliers(sources)
    stage.on_upgrade = fail_at_entry
    stage.exit(0)
    assert stage.pay(within_ms=PAST_GONE_MS) is None
    assert (stage.active, stage.configuration.version, stage.replicas[1].state.attempted) == (OLD, 1, 2)
    stage.on_upgrade = lambda index: None
    stage.roll(remedy, 0, 1, 2)
    stage.assert_serves(remedy)


def test_switch_waits_for_a_trial_on_a_call_that_only_a_voter_had(sources):
    stage = two_appliers(sources, failing("len(self.payments) < 3"))
    leader = stage.replicas[1]
    stage.exit(0)
    stage.run(0, lambda flight: leader.view_change.barrier.wanted is None or not isinstance(flight.message, DoViewChange))
    tried = leader.state.log.entries(leader.state.committed + 1)
    late = Request(1 << 20, 5, 1, 0, 0, (b"",))
    barrier, log = leader.view_change.barrier, leader.state.log
    base = leader.state.committed
    assert barrier.sealed(tried, base, log.hash_at(base), {})[-1].session == CONFIGURATION
    assert barrier.sealed([*tried, late], base, log.hash_at(base), {}) == (*tried, late)


def test_upgrade_without_the_memory_is_not_tried(sources):
    stage = RollingStage(sources)
    stage.exit(2)
    stage.start(CONVERTING, 2)
    stage.ports[2].memory.spare_bytes = 0
    stage.wait(SETTLED_MS)
    assert "more memory" in stage.replicas[2].metrics()["unfit_reason"]
    assert not stage.upgrades


def test_restarted_replica_does_not_depose_a_leader_in_its_trial(sources):
    stage = two_appliers(sources)
    stage.upgrades.clear()
    stage.on_upgrade = lambda index: stage.isolate(1)
    stage.exit(0)
    stage.wait(1)
    stage.on_upgrade = lambda index: None
    stage.start(CONVERTING, 0)
    stage.lose()
    stage.replicas[0].view_change.start(stage.replicas[1].view, "started again")
    for _ in range(20):
        for peer in (0, 2):
            stage.replicas[peer].on_message(1, Busy(20, False))
        stage.wait(10)
    assert {replica.leader for replica in stage.replicas} == {1}
    stage.heal()
    stage.assert_serves(CONVERTING)
    assert sorted(runs(stage)) == [0, 1, 1, 2]


def test_next_leader_uses_the_trial_of_a_deposed_one(sources):
    stage = two_appliers(sources)
    stage.upgrades.clear()
    stage.on_upgrade = lambda index: stage.isolate(1)
    stage.exit(0)
    stage.wait(1)
    stage.on_upgrade = lambda index: None
    stage.replicas[2].view_change.start(stage.replicas[1].view + 1, "scenario")
    stage.heal()
    stage.assert_serves(CONVERTING)
    assert stage.replicas[2].group.is_leader
    assert sorted(runs(stage)) == [1, 1, 2]
