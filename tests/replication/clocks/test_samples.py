"""Time readings under slow, late and duplicated replies."""

import pytest

from stretto.replication.clocks.clock_sync import INTERVAL_NS
from stretto.replication.clocks.samples import Reading
from stretto.replication.messages import TimeReply
from support.clocks import HOUR, MS, T


def errors_ms(trips_ms):
    """How far a reading is ahead after each reply that counts. A trip: the delays of request and reply, and what the time has lost."""
    reading, errors = Reading(), []
    for second, (out_ms, back_ms, lost_ms) in enumerate([(0, 0, 0), *trips_ms]):
        sent_ns = second * INTERVAL_NS
        if reading.take(TimeReply(sent_ns, T + sent_ns + (out_ms - lost_ms) * MS), sent_ns + (out_ms + back_ms) * MS):
            errors.append((reading.offset_ns - T) // MS + lost_ms)
    assert len(errors) > 10
    return set(errors)


@pytest.mark.parametrize("ms_a_second", [-90, 1, 20, 90])
@pytest.mark.parametrize("jitter_ms", [0, 200])
def test_slow_requests_hide_no_steering_or_drift_however_the_delays_vary(ms_a_second, jitter_ms):
    """A reading is never ahead, and it is behind by no more than the delay of a reply."""
    errors = errors_ms([(700 - second % 3 * 200, second % 2 * jitter_ms, second * ms_a_second) for second in range(30)])
    assert -jitter_ms <= min(errors) <= max(errors) <= 0


@pytest.mark.parametrize("out_ms", [40, 2_000])
def test_slow_requests_hide_no_fall_of_the_time(out_ms):
    """A follower's time falls at once when it comes back and takes the leader's."""
    assert errors_ms([(out_ms, 0, 0)] * 10 + [(out_ms, 0, 2_700)] * 10) == {0}


@pytest.mark.parametrize("sent_ms", [5, 30])
def test_a_reply_to_an_earlier_request_or_to_none_does_not_count(sent_ms):
    reading = Reading()
    reading.take(TimeReply(10 * MS, T + 10 * MS), 10 * MS)
    assert not reading.take(TimeReply(sent_ms * MS, T + HOUR), 20 * MS)
    assert reading.offset_ns == T


def test_after_a_prompt_answer_a_slow_one_does_not_count_again():
    reading = Reading()
    round_trips = (0, 100), (100, 200), (200, 201), (300, 400)
    counts = [reading.take(TimeReply(sent_ms * MS, T), now_ms * MS) for sent_ms, now_ms in round_trips]
    assert counts == [False, True, True, False]


@pytest.mark.parametrize(("first_ms", "idle_ms"), [(70, 0), (900, 4_000)])
def test_a_slow_reply_vouches_for_none_that_is_much_slower_or_much_later(first_ms, idle_ms):
    reading, sent_ns = Reading(), (first_ms + idle_ms) * MS
    assert not reading.take(TimeReply(0, T), first_ms * MS)
    counts = [reading.take(TimeReply(sent_ns + step * 900 * MS, T), sent_ns + (step + 1) * 900 * MS) for step in range(9)]
    assert counts == [False, *[True] * 8]
