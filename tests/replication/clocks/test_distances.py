"""The round trips that choose paths, windows and timeouts."""

import pytest

from stretto.replication.clocks.distances import MAX_FARTHEST_NS, MIN_SAMPLES, Distances

MS = 1_000_000


def poll(distances, *round_trips_ms):
    for replica, round_trip_ms in enumerate(round_trips_ms):
        distances.add(replica, int(round_trip_ms * MS))


def test_a_client_does_not_vote_on_replies_that_waited_for_a_sync():
    distances = Distances(3)
    for _ in range(MIN_SAMPLES - 1):
        poll(distances, 5.1, 7, 7)
        assert distances.is_beside_replica is None
    poll(distances, 0.1, 2, 2)
    assert distances.is_beside_replica


def test_the_farthest_round_trip_ignores_one_slow_reply_and_follows_a_lasting_rise_up_to_its_limit():
    distances = Distances(3, own=2)
    poll(distances, 20, 70)
    poll(distances, 900, 900)
    assert (distances.majority_ns, distances.farthest_ns) == (20 * MS, 70 * MS)
    for _ in range(8):
        poll(distances, 900, 900)
    assert (distances.majority_ns, distances.farthest_ns) == (20 * MS, MAX_FARTHEST_NS)


def test_impossible_round_trips_are_ignored():
    distances = Distances(3)
    poll(distances, -1, 60_000, 60_000)
    assert (distances.majority_ns, distances.farthest_ns) == (0, 0)


@pytest.mark.parametrize(
    ("round_trips_ms", "beside"),
    [((20, 0.1, 20), 1), ((0.1, 20), 0), ((0.1,), None), ((20, 11, 20), None), ((0.3, 0.1, 0.3), None), ((0.1, 0.1, 20), None)],
)
def test_a_replica_is_beside_a_client_if_it_is_much_nearer_than_a_majority_in_another_zone(round_trips_ms, beside):
    distances = Distances(3)
    poll(distances, *round_trips_ms)
    assert distances.beside == beside
