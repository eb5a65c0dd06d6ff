"""A cluster of one replica has nobody to wait for."""

import pytest
from test_time import PROTOCOLS, Cluster

from stretto.core.config import Timeouts


@pytest.mark.parametrize("name", PROTOCOLS)
def test_it_answers_before_any_timeout(name):
    cluster = Cluster(name, n=1)
    called_ns = cluster.world.now_ns
    assert isinstance(cluster.call(), bytes)
    assert cluster.world.now_ns - called_ns < Timeouts().ns("sync_patience")
