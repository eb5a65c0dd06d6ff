"""Processes that run for years must not leak: a replica collects only young cycles; see `stretto.runtime.system.gc_policy`."""

import pytest

from support import garbage


@pytest.mark.thorough
@pytest.mark.release
@pytest.mark.processes
@pytest.mark.own_python
def test_replicas_observers_and_gateways_free_their_garbage(tmp_path):
    garbage.check(tmp_path)
