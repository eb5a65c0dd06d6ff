"""A client's window follows its distance, within the user's limits."""

import pytest

from stretto.core.config import Limits
from stretto.replication.clients.window import Window


@pytest.mark.parametrize(
    ("limits", "distance_ms", "growth"),
    [(Limits(), 2, 1), (Limits(), 6, 2), (Limits(), 80, 4), (Limits(client_sessions=3), 80, 1), (Limits(max_sessions=64), 80, 1)],
)
def test_a_window_grows_with_prompt_replies_and_shrinks_with_slow_ones(limits, distance_ms, growth):
    window = Window(limits)
    window.set_distance(distance_ms * 1_000_000)
    for _ in range(100):
        window.on_reply(is_prompt=True)
    assert window.requests == window.queries == growth * limits.client_sessions
    for _ in range(100):
        window.on_reply(is_prompt=False)
    assert window.requests == limits.client_sessions
