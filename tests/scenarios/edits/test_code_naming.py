"""Which code a cluster names first, and when its description changes."""

import pytest
from epochs import OPERATOR, order

from stretto.core.protocol import Backup
from stretto.replication.messages import Upgrade, UpgradeReply
from stretto.replication.part import Part
from support.rolling_stage import CONVERTING, EDITED, NEW_FIELD, OLD, SETTLED_MS, RollingStage, failing, with_previous

pytestmark = pytest.mark.thorough


def ask(stage, *without, cluster_version=0):
    """Returns the leader's reason."""
    order(stage.replicas[stage.running()[0].leader], OPERATOR, Upgrade(1, without, cluster_version=cluster_version))
    (reply,) = stage.waiting(UpgradeReply)
    stage.wait(SETTLED_MS)
    return reply.message.reason


def old_backup(sources):
    state = RollingStage(sources).replicas[0].state
    return Backup(b"backup", state.cluster_id, state.records())


def assert_described(stage, index=0):
    assert stage.configuration.description == stage.replicas[index].state.user_code.encoded_description(stage.configuration.version)


@pytest.mark.parametrize(("protocol", "n"), [("adaptive", 3), ("unreplicated", 1)])
def test_new_cluster_names_its_code_in_its_first_entry(sources, protocol, n):
    stage = RollingStage(sources, protocol, n, editions=[CONVERTING] * n)
    assert (stage.active, stage.configuration.version, len(stage.events("configured"))) == (CONVERTING, 2, n)
    assert_described(stage)


def test_new_cluster_with_different_codes_takes_its_leaders(sources):
    stage = RollingStage(sources, editions=[OLD, NEW_FIELD, NEW_FIELD])
    stage.assert_serves(OLD)
    assert not stage.events("stopped", "code differs")


def test_new_cluster_upgrades_before_any_call_although_a_member_has_older_code(sources):
    stage = RollingStage(sources, editions=[CONVERTING, CONVERTING, OLD])
    assert (stage.active, stage.configuration.version) == (CONVERTING, 2)


def test_new_cluster_serves_although_only_its_leader_has_a_later_version(sources):
    RollingStage(sources, editions=[CONVERTING, OLD, OLD]).assert_serves(OLD)


@pytest.mark.parametrize("is_restored", [False, True], ids=["new", "restored"])
def test_cluster_whose_first_upgrade_fails_is_named_before_any_call(sources, monkeypatch, is_restored):
    edition, serving, backup = failing("False"), [], old_backup(sources) if is_restored else None
    monkeypatch.setattr(Part, "begin_view", lambda part: serving.append(part.state.configuration.code))
    stage = RollingStage(sources, editions=[edition] * 3, backup=backup)
    assert set(serving) == {stage.configuration.code}
    assert (stage.active, stage.configuration.version) == (edition, 1)
    assert_described(stage)
    stage.roll(CONVERTING, 2, 1, 0)
    stage.assert_serves(CONVERTING)
    assert stage.configuration.version == 2


@pytest.mark.parametrize("edition", [NEW_FIELD, CONVERTING], ids=["field", "upgrade"])
def test_restored_cluster_takes_its_leaders_code(sources, edition):
    stage = RollingStage(sources, editions=[edition] * 3, backup=old_backup(sources))
    stage.assert_serves(edition)
    assert_described(stage)


@pytest.mark.parametrize("durable", [True, False], ids=["disk", "memory"])
def test_rise_names_the_code_in_the_same_entry_and_a_rollout_may_follow(sources, durable):
    stage = RollingStage(sources, durable=durable, cluster_version=8)
    assert stage.active is None
    entries = len(stage.events("configured"))
    assert ask(stage, cluster_version=9) == ""
    assert (stage.active, len(stage.events("configured"))) == (OLD, entries + 3)
    assert_described(stage)
    stage.roll(EDITED, 2, 1, 0)
    stage.assert_serves(EDITED)


def test_rise_needs_one_name_on_the_members_that_it_includes(sources):
    stage = RollingStage(sources, cluster_version=8)
    stage.roll(OLD + "# a comment\nUNUSED = 1\n", 2)
    assert "not all replicas run the same code (replica 0: " in ask(stage, cluster_version=9)
    assert stage.configuration.cluster_version == 8
    assert ask(stage, 2, cluster_version=9) == ""
    stage.assert_serves(OLD)
    assert stage.replicas[2].state.is_applier


@pytest.mark.parametrize(("edition", "label"), [(OLD, ""), (NEW_FIELD, ""), (OLD, "next image")], ids=["same", "other", "label"])
def test_member_that_was_down_for_the_rise_catches_up(sources, edition, label):
    stage = RollingStage(sources, cluster_version=8)
    stage.exit(2)
    assert stage.pay()
    assert ask(stage, 2, cluster_version=9) == ""
    stage.label = label
    stage.roll(edition, 2)
    stage.exit(1)
    stage.assert_serves(OLD)


def test_version_does_not_rise_among_appliers(sources):
    """They could not commit its entry, and the leader could not take it back."""
    waiting, other = with_previous(NEW_FIELD), with_previous(EDITED)
    stage = RollingStage(sources)
    stage.roll(waiting, 2, 1)
    stage.exit(0)
    stage.wait(SETTLED_MS)
    stage.roll(other, 2, 0)
    assert "not all replicas run the active code" in ask(stage)
    stage.assert_serves(waiting)
    assert stage.configuration.version == 1
