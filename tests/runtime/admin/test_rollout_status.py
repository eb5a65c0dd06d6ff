"""What status and systemd say amid a rollout."""

from types import SimpleNamespace

import pytest

from stretto.runtime.admin.health import completes_calls, is_healthy, warned
from stretto.runtime.admin.member_status import decode_status
from stretto.runtime.admin.status import code_lines
from stretto.runtime.server.sd_notify import _is_ready
from support.hosting import local_config

EXECUTOR = {"leader": 0, "own_code": "a", "active_code": "a", "fingerprint": "1", "platform": "Python 3.14 on x86_64", "fsyncs": 1}
EXECUTOR |= {"code_versions": {"0": 1, "1": 1, "2": 1}}
APPLIER = EXECUTOR | {"own_code": "b+shop:2", "is_applier": True, "applier_s": 899, "fingerprint": "2", "platform": "Python 3.15 on x86_64"}
UNFIT = APPLIER | {"is_fit": False, "unfit_reason": "`upgrade` fails"}


def seen(*replicas):
    """The kinds of the warnings, whether status exits with 0, and whether calls complete."""
    members = [{"state": "running", "metrics": metrics} for metrics in replicas]
    found = warned(local_config(3), members)
    return {kind.name for kind, _ in found}, is_healthy(members, found), completes_calls(found)


def test_an_applier_gets_one_line_and_a_warning_only_after_15_minutes():
    named = [(f"replica {index}", decode_status(each)) for index, each in enumerate([EXECUTOR, EXECUTOR, APPLIER])]
    assert code_lines(named) == ["active code: a", "replica 2 has code b+shop:2, and is an applier"]
    assert seen(EXECUTOR, EXECUTOR, APPLIER) == (set(), True, True)
    assert seen(EXECUTOR | {"code_versions": {"0": 1, "1": 1, "2": 2}}, EXECUTOR, APPLIER) == (set(), True, True)
    assert seen(EXECUTOR, EXECUTOR, APPLIER | {"applier_s": 900}) == ({"old_applier"}, True, True)


def test_an_unfit_applier_halts_a_rollout():
    assert seen(EXECUTOR, EXECUTOR, UNFIT) == ({"unfit_applier"}, False, True)


def test_no_call_completes_without_an_executor_and_a_fit_majority():
    assert seen(APPLIER, APPLIER, APPLIER | {"own_code": "c"}) == (set(), True, True)
    assert seen(APPLIER, UNFIT, APPLIER | {"own_code": "c"}) == ({"no_executor", "unfit_applier"}, False, False)


@pytest.mark.parametrize(
    ("metrics", "is_ready"),
    [
        (APPLIER, True),
        (UNFIT, False),
        (APPLIER | {"is_fit": False}, False),
        (EXECUTOR | {"upgrade_written": None}, False),
        (EXECUTOR | {"upgrade_written": 9, "compacted": 8}, False),
        (EXECUTOR | {"upgrade_written": 9, "compacted": 9}, True),
    ],
)
def test_a_replica_is_ready_once_it_is_fit_and_has_stored_a_conversion(metrics, is_ready):
    status = decode_status(metrics)
    assert _is_ready(status, 1e9, SimpleNamespace(problem="")) is is_ready
    assert (not status.why_not_ready) is is_ready
