"""The check of request timestamps."""

import pytest
from msgspec.structs import replace

from stretto.core.config import Timeouts
from stretto.replication.clocks.clock_sync import ClusterClock
from stretto.replication.clocks.samples import FRESH_NS
from stretto.replication.clocks.timestamp_check import LEAD_NS
from stretto.replication.messages import Request
from support.clocks import CLIENT, FRESH, HOUR, KEPT, MS, STALE, T, clock_of, commit, reply


def enter(clock, view):
    clock.group.view = clock.group.last_normal_view = view
    clock.enter_view()


def test_the_limit_by_the_log_stands_still_however_long_the_time_is_awaited():
    """The leader may take the time over late, at that of the log."""
    port, clock = clock_of(1)
    clock.on_time_reply(0, reply(port, KEPT))
    commit(clock, T - HOUR)
    enter(clock, 2)
    port.advance(60_000 * MS)
    clock.state.append(Request(CLIENT, 1, 2, T - HOUR + LEAD_NS, 0, ()))
    assert not clock.timestamps.allows(T - HOUR + LEAD_NS + 1)


def test_a_merge_is_judged_by_the_committed_entries():
    """The merge may drop the others."""
    _, clock = clock_of(2)
    commit(clock, T - HOUR)
    clock.state.append(Request(CLIENT, 1, 2, T, 0, ()))
    clock.group.view = 2
    clock.timestamps.begin_merge(1)
    assert [clock.timestamps.allows(time_ns) for time_ns in (T - HOUR, T)] == [True, False]


def test_a_refused_request_is_kept_until_the_time_of_the_view_is_known():
    port, previous = clock_of(1)
    accepted, request = [], Request(CLIENT, 1, 2, T, 0, ())
    previous.shared.pending.accept = accepted.append
    clock = ClusterClock(previous.shared)
    clock.timestamps.hold(request)
    clock.on_time_reply(2, reply(port, FRESH))
    assert not accepted
    clock.on_time_reply(0, reply(port, KEPT))
    assert accepted == [request]


@pytest.mark.parametrize(("index", "lead_ns"), [(1, LEAD_NS), (2, 0)], ids=["follower", "leader"])
def test_the_logs_time_limits_timestamps_until_a_replica_has_the_time_of_its_view(index, lead_ns):
    port, clock = clock_of(index)
    clock.on_time_reply(0, reply(port, KEPT))
    commit(clock, T - HOUR)
    assert clock.timestamps.allows(T)
    port.advance(MS)
    clock.group.view = clock.group.last_normal_view = 2
    clock.enter_view()
    port.advance(MS)
    assert clock.timestamps.limit_ns < T - HOUR
    assert [clock.timestamps.allows(T - HOUR + lead_ns + more_ns) for more_ns in (0, 1)] == [True, False]
    clock.on_time_reply(3 - index, replace(reply(port, KEPT if index == 1 else FRESH), view=2))
    assert clock.timestamps.allows(T)


@pytest.mark.parametrize(("merged_view", "allows"), [(0, True), (1, False)])
def test_a_new_leader_judges_by_its_own_time_only_if_that_is_of_the_view_whose_logs_it_merges(merged_view, allows):
    port, clock = clock_of(2)
    clock.on_time_reply(0, reply(port, KEPT))
    commit(clock, T - HOUR)
    clock.group.view = 2
    clock.timestamps.begin_merge(merged_view)
    assert clock.timestamps.allows(T) == allows


def test_a_large_clock_skew_does_not_widen_the_lead_of_timestamps():
    port, clock = clock_of(timeouts=Timeouts(max_clock_skew_ms=1_000))
    clock.on_time_reply(1, reply(port, FRESH))
    assert clock.timestamps.allows(T + 200 * MS)
    assert not clock.timestamps.allows(T + 200 * MS + 1)


@pytest.mark.parametrize(("logged_ns", "allowed"), [(0, []), (T - HOUR, [T - HOUR])])
def test_a_replica_without_a_time_judges_timestamps_by_its_log_whatever_it_hears(logged_ns, allowed):
    port, clock = clock_of(1)
    commit(clock, logged_ns)
    clock.on_time_reply(2, reply(port, FRESH))
    assert clock.keeper.offset_ns is None
    assert list(filter(clock.timestamps.allows, (T - HOUR, T - HOUR + 1, T))) == allowed


@pytest.mark.parametrize("n", [3, 5], ids=["shared", "never shared"])
def test_a_replica_that_was_away_allows_no_timestamp_that_the_others_may_have_left_behind(n):
    port, clock = clock_of(1, n=n)
    clock.on_time_reply(0, reply(port, KEPT))
    port.advance(FRESH_NS + 100_000 * MS)
    assert not clock.timestamps.allows(T + port.now_ns - 9_000 * MS)
    assert clock.timestamps.allows(T + port.now_ns - 10_000 * MS)


def test_a_leader_judges_no_timestamp_by_a_time_that_only_it_has():
    """A client of an earlier release needs nobody to tell it a time that is too high: its own clock may have drifted."""
    port, clock = clock_of()
    clock.on_time_reply(1, reply(port, FRESH))
    clock.on_time_reply(1, replace(reply(port, FRESH), era=clock.keeper.era))
    port.advance(1_000_000 * MS)
    for source in (1, 2):
        clock.on_time_reply(source, replace(reply(port, STALE, -20_000 * MS, stale_ns=1_000_000 * MS), era=clock.keeper.era))
    assert (clock.keeper.quality(port.now_ns), clock.keeper.offset_ns) == (KEPT, T)
    assert not clock.timestamps.allows(T + port.now_ns - 19_000 * MS)
    clock.on_time_reply(1, replace(reply(port, FRESH), era=clock.keeper.era))
    assert clock.timestamps.allows(T + port.now_ns)


def test_a_follower_allows_one_lead_over_its_log_until_it_gets_the_time_again():
    """Its time may be far ahead of the leader's. Each entry that it adds causes the next view, so a lead in each would add up."""
    port, clock = clock_of(1)
    clock.on_time_reply(0, reply(port, KEPT))
    commit(clock, T - HOUR)
    enter(clock, 3)
    enter(clock, 6)
    assert clock.timestamps.allows(T - HOUR + LEAD_NS)
    clock.state.append(Request(CLIENT, 1, 2, T - HOUR + LEAD_NS, 0, ()))
    enter(clock, 9)
    assert not clock.timestamps.allows(T - HOUR + LEAD_NS + 1)
    clock.on_time_reply(0, replace(reply(port, KEPT), view=9))
    enter(clock, 12)
    assert clock.timestamps.allows(T - HOUR + 2 * LEAD_NS)


def test_a_limit_is_checked_again_when_the_time_has_gone_back():
    port, clock = clock_of(1)
    clock.on_time_reply(0, replace(reply(port, KEPT), era=(0, 0, 0, 7)))
    assert clock.timestamps.allows(T)
    clock.on_time_reply(0, replace(reply(port, KEPT, -HOUR), era=(0, 0, 0, 8)))
    assert clock.timestamps.limit_ns < T


def test_a_merge_in_a_new_cluster_is_not_judged_by_the_entries_that_it_merges():
    _, clock = clock_of(2)
    clock.state.append(Request(CLIENT, 1, 1, T, 0, ()))
    clock.group.view = 2
    clock.timestamps.begin_merge(1)
    assert not clock.timestamps.allows(T)
