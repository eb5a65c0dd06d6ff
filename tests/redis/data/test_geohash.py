"""A search for the nearest points reads few squares, and finds what a whole search finds."""

from random import Random

import pytest
from oracle import Store

from stretto.redis.commands import geo

CENTRES = ((13.4, 52.5), (0, 0), (180, 10), (-180, -40), (100, 85.05112878), (-20, -84))


def ask(store, *words):
    return store.call([str(word).encode() for word in words], 2)[1]


def filled(random, centre, spread, count):
    """Points around a centre, on a grid, so that many are equally far."""
    store, words = Store(), []
    for number in range(count):
        east, north = (random.randint(-20, 20) * spread / 20 for _ in range(2))
        longitude = centre[0] + east
        longitude = longitude if abs(longitude) <= 180 else (longitude + 180) % 360 - 180
        words += longitude, max(-85.05112878, min(centre[1] + north, 85.05112878)), number
    assert ask(store, "GEOADD", "places", *words) == b"%d" % count
    return store


@pytest.mark.sampled
@pytest.mark.parametrize("centre", CENTRES)
@pytest.mark.parametrize("spread", [3, *(pytest.param(spread, marks=pytest.mark.thorough) for spread in (0.00002, 170))])
def test_nearest_search_is_a_prefix_of_the_full_search(monkeypatch, centre, spread):
    monkeypatch.setattr(geo, "_MAX_IN_SQUARE", 2)
    store = filled(Random(1), centre, spread, 80)
    for area in (("BYRADIUS", 200), ("BYRADIUS", 21_000), ("BYBOX", 300, 9_000)):
        search = ("GEOSEARCH", "places", "FROMLONLAT", *centre, *area, "km", "ASC")
        everything = ask(store, *search)
        for count in (1, 10, 40):
            assert ask(store, *search, "COUNT", count) == everything[:count]


def test_nearest_search_skips_distant_points(monkeypatch):
    store, seen, coordinates_of = filled(Random(1), CENTRES[0], 3, 2_000), [], geo.coordinates_of
    monkeypatch.setattr(geo, "coordinates_of", lambda score: seen.append(score) or coordinates_of(score))
    assert len(ask(store, "GEOSEARCH", "places", "FROMLONLAT", *CENTRES[0], "BYRADIUS", 500, "km", "COUNT", 10)) == 10
    assert len(seen) < 300
