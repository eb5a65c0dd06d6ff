"""What torture says of timers that are wrong."""

import pytest

from stretto.lab.torture.timers import Entry, count_fired, timer_violations
from stretto.lab.torture.users import Call

S = 10**9
SET, RECURRING = ("set", 7, 0, None, 2 * S), ("set", 7, 0, None, 2 * S, S)
FIRE = ("fire", 7, 2 * S, None)


def history(actions, seen_ns=10 * S):
    entries = [Entry(number, *action) for number, action in enumerate(actions)]
    return [Call("set_reminder", (), 0, 1, entries[0]), Call("read_journal", (0,), 1), Call("read_journal", (0,), 2, seen_ns, (entries, 0))]


@pytest.mark.parametrize(
    ("actions", "found"),
    [
        ([SET, FIRE], []),
        ([SET, ("cancel", 7, S, 2 * S)], []),
        ([RECURRING, ("fire", 7, 4 * S + 5, 5 * S), ("cancel", 7, 5 * S, 5 * S)], []),
        ([SET], ["timer 7 never fired"]),
        ([SET, FIRE, FIRE], ["timer 7, at entry 2, fired again, or after it was cancelled"]),
        ([SET, ("cancel", 7, S, 2 * S), FIRE], ["timer 7, at entry 2, fired again, or after it was cancelled"]),
        ([SET, ("set", 7, S, 2 * S, 2 * S), FIRE], ["timer 7, at entry 2, fired 1000 ms early"]),
        ([SET, ("cancel", 7, S, None)], ["timer 7, at entry 1, had the time None instead of 2000000000"]),
        (
            [RECURRING, ("fire", 7, 2 * S + 5, 3 * S + 5)],
            ["timer 7, at entry 1, had the time 3000000005 instead of 3000000000", "timer 7 never fired"],
        ),
    ],
)
def test_each_violation_in_the_journal_is_reported(actions, found):
    assert list(timer_violations(history(actions))) == found


def test_a_jump_of_the_cluster_time_is_reported():
    [found] = timer_violations(history([SET, FIRE], seen_ns=S))
    assert found == "timer 7, at entry 1, fired within 1.00 s by its user's clock, and was set for 2.00 s"


@pytest.mark.parametrize(("power_cut", "lag_ns", "violations"), [((5, 9), S, 0), ((5, 9), 0, 1), ((2 * S, 3 * S), S, 1)])
def test_only_a_power_cut_may_move_a_lagging_time_and_only_up_to_true_time(power_cut, lag_ns, violations):
    assert len(list(timer_violations(history([SET, FIRE], seen_ns=S), [power_cut], lag_ns))) == violations


def test_an_acknowledged_timer_must_be_in_the_journal():
    assert list(timer_violations(history([SET])[:-1])) == ["the acknowledged call to set timer 7 is not in the journal"]


def test_only_firings_are_counted():
    assert count_fired(history([SET, FIRE, SET])) == 1
