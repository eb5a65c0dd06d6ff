"""Fixtures of scenarios."""

import pytest

from stretto.replication.views import quiescence


@pytest.fixture
def never_quiesces(monkeypatch):
    """For a scenario that lets seconds pass without a call, and then needs the periodic timers."""
    monkeypatch.setattr(quiescence, "QUIET_NS", 1 << 62)
