"""What a configuration entry changes."""

import pytest
from msgspec.structs import replace

from stretto.core.cluster_version import Since
from stretto.replication.messages import Configuration
from stretto.replication.rsm.number_floor import PENDING
from stretto.replication.rsm.transition import rules_for, transition

CONTAINERS = 1 << 32
PRESENT = Configuration(2, 100, cluster_version=Since.WRITE_DIGEST, schema=CONTAINERS + 7)


def work_of(change):
    return {name for name in ("normalizes", "replaces_log", "digests_state") if getattr(change, name)}


@pytest.mark.parametrize(
    ("wanted", "version", "work"),
    [
        pytest.param({"max_sessions": 5}, 2, set(), id="a limit"),
        pytest.param({"schema": CONTAINERS + 8}, 2, {"normalizes", "replaces_log", "digests_state"}, id="an edited record"),
        pytest.param({"schema": 3 * CONTAINERS + 7}, 2, {"replaces_log", "digests_state"}, id="an added container"),
        pytest.param({"version": 3, "schema": CONTAINERS + 8}, 3, {"replaces_log", "digests_state"}, id="an upgrade"),
        pytest.param({"version": 3, "schema": CONTAINERS + 8}, 2, {"replaces_log"}, id="a failed upgrade"),
        pytest.param({"cluster_version": Since.WRITE_DIGEST + 1}, 2, {"replaces_log"}, id="a higher cluster version"),
    ],
)
def test_each_kind_of_change_gets_only_the_work_that_it_needs(wanted, version, work):
    assert work_of(transition(PRESENT, replace(PRESENT, **wanted), version, ran_restored=False, is_first_entry=False)) == work


def test_a_failed_upgrade_keeps_the_version_and_its_schema():
    wanted = replace(PRESENT, version=3, schema=9, max_sessions=5)
    assert transition(PRESENT, wanted, 2, ran_restored=False, is_first_entry=False).active == replace(PRESENT, max_sessions=5)


def test_the_first_entry_of_a_cluster_has_no_log_to_replace():
    change = transition(Configuration(2, 100), PRESENT, 2, ran_restored=False, is_first_entry=True)
    assert (change.replaces_log, change.digests_state) == (False, True)


def test_a_restored_hook_is_never_replayed():
    assert work_of(transition(PRESENT, PRESENT, 2, ran_restored=True, is_first_entry=False)) == {"replaces_log", "digests_state"}


def test_the_cluster_version_and_the_floor_never_fall():
    assert rules_for(replace(PRESENT, number_floor=9), Configuration(2, 100)) == (PRESENT.cluster_version, 9, b"", False)


@pytest.mark.parametrize(("present", "wanted", "ends_restore"), [(PENDING, 9, True), (PENDING, PENDING, False), (0, 9, False)])
def test_a_restore_ends_where_its_floor_is_set(present, wanted, ends_restore):
    assert rules_for(replace(PRESENT, number_floor=present), replace(PRESENT, number_floor=wanted)).ends_restore == ends_restore


@pytest.mark.parametrize(("code", "work"), [("", set()), ("0badc0de", {"replaces_log"})])
def test_the_end_of_a_restore_is_followed_by_a_checkpoint_if_it_names_a_code(code, work):
    pending, wanted = replace(PRESENT, number_floor=PENDING), replace(PRESENT, number_floor=5, code=code)
    assert work_of(transition(pending, wanted, 2, ran_restored=False, is_first_entry=False)) == work
