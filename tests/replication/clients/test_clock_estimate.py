"""Which answers give a client the cluster's time, and when it asks for them."""

import pytest
from msgspec.structs import replace

from stretto.core.membership import cluster_tag_of
from stretto.replication.clients.clock_estimate import ClientClock
from stretto.replication.clocks.clock_sync import INTERVAL_NS
from stretto.replication.messages import GetTime, TimeReply
from stretto.testing import RecordingPort
from support.clocks import CLIENT, FRESH, HOUR, KEPT, MS, STALE, ClockPort, T, asked, clock_of, reply


def test_a_client_uses_the_highest_reported_time():
    """A replica whose machine was paused is behind."""
    port = ClockPort(CLIENT)
    clock = ClientClock(port, 3, None)
    clock.take(0, reply(port, FRESH))
    clock.take(1, reply(port, FRESH, -HOUR))
    assert clock.timestamp() == T


def test_a_client_stamps_with_the_median_if_replicas_report_only_their_wall_clocks():
    clock = ClientClock(ClockPort(CLIENT), 3, None)
    for replica, wall_ns in enumerate((T + HOUR, T, T - HOUR)):
        clock.take(replica, TimeReply(0, wall_ns))
    assert clock.timestamp() == T


def test_a_client_stamps_with_the_time_of_a_replica_that_told_only_its_wall_clock_before():
    port = ClockPort(CLIENT)
    clock = ClientClock(port, 1, None)
    clock.take(0, TimeReply(0, T + 10 * MS))
    port.advance(20 * MS)
    clock.take(0, reply(port, FRESH, HOUR))
    assert clock.offset_ns == T + HOUR


def test_a_client_asks_all_new_members_for_the_time():
    port = ClockPort(CLIENT)
    clock = ClientClock(port, 3, None)
    clock.follow(5, b"")
    clock.ask(MS)
    assert asked(port) == [0, 1, 2, 3, 4]


def test_a_client_takes_no_time_from_replies_that_came_before_or_during_a_pause():
    port = ClockPort(CLIENT)
    clock, answer = ClientClock(port, 3, None), reply(port, FRESH)
    clock.take(0, answer)
    port.advance(MS)
    port.error_ns = HOUR
    clock.ask(MS)
    clock.take(1, answer)
    clock.take(2, reply(port, FRESH, HOUR))
    assert clock.timestamp() is None
    clock.take(1, reply(port, FRESH, HOUR))
    assert clock.timestamp() == T + HOUR + MS


def test_a_client_does_not_stamp_with_the_time_of_another_cluster():
    port, previous, present = ClockPort(CLIENT), b"\1" * 16, b"\2" * 16
    clock, late = ClientClock(port, 1, None), replace(reply(port, FRESH), life=previous)
    clock.take(0, late)
    clock.set_cluster_tag(cluster_tag_of(previous))
    assert clock.timestamp() == T
    port.advance(MS)
    clock.set_cluster_tag(cluster_tag_of(present))
    clock.take(0, late)
    assert clock.timestamp() is None
    clock.take(0, replace(reply(port, FRESH, HOUR), life=present))
    assert clock.timestamp() == T + HOUR + MS


def test_a_client_does_not_stamp_with_stale_times():
    port = ClockPort(CLIENT)
    clock = ClientClock(port, 3, None)
    for replica in range(3):
        clock.take(replica, reply(port, STALE))
    assert clock.timestamp() is None


@pytest.mark.parametrize(("cluster_ns", "median_ns", "taken_ns"), [(T + 2, T + 3, T + 3), (T + 2, 0, T + 2), (0, 0, T + 1)])
def test_a_client_sets_deadlines_by_the_median_or_else_by_the_best_time_that_it_is_told(cluster_ns, median_ns, taken_ns):
    clock = ClientClock(ClockPort(CLIENT), 3, None)
    clock.take(0, TimeReply(0, T + 1, cluster_ns, FRESH, median_ns))
    assert clock.median_ns == taken_ns


def test_a_client_without_a_wall_clock_stamps_with_its_own_time_whatever_it_is_told():
    port = RecordingPort(CLIENT)
    clock = ClientClock(port, 3, None)
    for replica in range(3):
        clock.take(replica, reply(port, FRESH))
    port.advance(HOUR)
    assert clock.timestamp() == HOUR


def test_a_client_makes_do_with_a_minority_only_until_a_majority_answers_again():
    port = ClockPort(CLIENT)
    clock = ClientClock(port, 3, None)

    def polls_until_known():
        for requests in range(1, 20):
            port.advance(10 * MS)
            clock.ask(10 * MS)
            clock.take(0, reply(port, FRESH))
            if clock.is_known:
                return requests
        return None

    assert polls_until_known() == 6
    clock.take(1, reply(port, FRESH))
    port.advance(HOUR)
    assert polls_until_known() == 6


def test_a_client_goes_on_with_a_minority_for_as_long_as_no_other_replica_answers():
    port = ClockPort(CLIENT)
    clock = ClientClock(port, 3, None)
    for _ in range(20):
        port.advance(INTERVAL_NS)
        clock.ask(10 * MS)
        clock.take(0, reply(port, FRESH))
    assert clock.is_known


@pytest.mark.parametrize(("slow", "wait_ms"), [((0,), 0), ((0, 1), 650)])
def test_calls_wait_for_their_timestamps_only_while_a_majority_answers_slowly(slow, wait_ms):
    """The slow answers fit a time that is 0.8 s ahead of that of the prompt ones."""
    port = ClockPort(CLIENT, replicas=3)
    clock = ClientClock(port, 3, None)
    for _ in range(2):
        late = reply(port, FRESH, 800 * MS)
        port.advance(800 * MS)
        for replica in range(3):
            clock.take(replica, late if replica in slow else reply(port, FRESH))
    assert clock.wait_ns == wait_ms * MS
    clock.take(0, reply(port, FRESH))
    assert clock.is_exact


@pytest.mark.parametrize(("round_trip_ms", "age_ms", "wait_ms"), [(1, 2_900, 0), (140, 0, 0), (140, 2_900, 135)])
def test_calls_wait_for_the_steering_that_slow_replicas_may_have_missed(round_trip_ms, age_ms, wait_ms):
    port = ClockPort(CLIENT, replicas=3)
    clock = ClientClock(port, 3, None)
    for _ in range(2):
        reply = TimeReply(port.now_ns, port.wall_ns, port.wall_ns, FRESH, age_ns=age_ms * MS)
        port.advance(round_trip_ms * MS)
        for follower in (1, 2):
            clock.take(follower, reply)
    assert (clock.is_known, clock.wait_ns) == (True, wait_ms * MS)


@pytest.mark.parametrize(("round_trip_ms", "waits"), [(200, False), (2_000, True)])
def test_calls_wait_for_what_a_slow_reply_of_the_leader_has_cost_a_follower(round_trip_ms, waits):
    port, follower = clock_of(1)
    for _ in range(2):
        answer = reply(port, KEPT)
        port.advance(round_trip_ms * MS)
        follower.on_time_reply(0, answer)
    follower.on_get_time(CLIENT, GetTime(0))
    _, answer = port.take_sent()[-1]
    client = ClientClock(ClockPort(CLIENT, replicas=3), 3, None)
    for source in (1, 2):
        client.take(source, answer)
    assert client.is_known
    assert client.wait_ns >= 1_600 * MS if waits else client.wait_ns == 0


@pytest.mark.parametrize(("quality", "age_ms", "wait_ms"), [(KEPT, 1_000, 0), (KEPT, 3_000, 150), (FRESH, 0, 210), (FRESH, 3_000, 360)])
def test_a_client_that_hears_only_a_minority_allows_for_a_leader_that_is_cut_off(quality, age_ms, wait_ms):
    """That leader may have steered down, and its successor up. A follower does not tell how long its leader had been cut off."""
    port = ClockPort(CLIENT, replicas=3)
    clock = ClientClock(port, 3, None)
    while not clock.is_known:
        port.advance(10 * MS)
        clock.ask(10 * MS)
        clock.take(0, replace(reply(port, quality), age_ns=age_ms * MS))
    assert clock.wait_ns == wait_ms * MS


def test_a_client_stamps_nothing_once_its_wall_clock_shows_a_pause():
    port = ClockPort(CLIENT, replicas=1)
    clock = ClientClock(port, 1, None)
    clock.take(0, reply(port, KEPT))
    assert (clock.is_known, clock.timestamp()) == (True, T)
    port.error_ns = HOUR
    assert (clock.is_known, clock.timestamp()) == (False, None)


def poll(port, clock, *round_trips_ms):
    """The replicas reply to a request that leaves now, after these times; None for one that does not reply."""
    answer, sent_ns = reply(port, FRESH), port.now_ns
    for round_trip_ms, replica in sorted((ms, replica) for replica, ms in enumerate(round_trips_ms) if ms is not None):
        port.advance(sent_ns + round_trip_ms * MS - port.now_ns)
        clock.take(replica, answer)


def test_a_replica_is_beside_a_client_only_while_it_replies():
    port = ClockPort(CLIENT)
    clock = ClientClock(port, 3, None)
    for round_trip_ms, beside in (1, 1), (None, None), (1, 1):
        port.advance(INTERVAL_NS)
        clock.ask(MS)
        poll(port, clock, 20, round_trip_ms, 20)
        assert clock.beside == beside


def idle_after_a_call(round_trip_ms):
    """Returns the clock, its port, and for each request of the idle time whether the estimate was usable until its replies came."""
    port = ClockPort(CLIENT)
    clock, were_known = ClientClock(port, 3, None), []
    clock.ask(MS)
    poll(port, clock, round_trip_ms, 0, round_trip_ms)
    port.take_sent()
    while "time" in port.timers:
        port.advance(port.timers.pop("time") - port.now_ns)
        clock.on_timer()
        were_known.append(port.boot_ns + round_trip_ms * MS < clock.until_ns)
        poll(port, clock, round_trip_ms, 0, round_trip_ms)
    return clock, port, were_known


def test_a_distant_client_keeps_the_time_for_a_minute_after_its_last_call():
    _, port, were_known = idle_after_a_call(5)
    assert were_known == [True] * 40
    assert 60_000 * MS <= port.now_ns < 62_000 * MS


def test_a_near_client_does_not_ask_for_the_time_while_it_is_idle():
    assert idle_after_a_call(4)[2] == []


def test_a_client_votes_on_its_placement_only_when_it_calls():
    clock, port, _ = idle_after_a_call(20)
    assert {request.is_beside_replica for _, request in port.take_sent()} == {None}
    port.advance(300 * MS)
    clock.ask(MS)
    assert {request.is_beside_replica for _, request in port.take_sent()} == {True}
