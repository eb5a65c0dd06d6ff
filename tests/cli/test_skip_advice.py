"""What `stretto log skip` advises if an operation cannot be interrupted."""

import pytest

from stretto.cli.skip import Stuck, _skip
from stretto.core.errors import StrettoError
from stretto.runtime.local.cluster import loopback_config


@pytest.mark.parametrize(("disk", "advice"), [({"fsyncs": 3}, "restart these replicas"), ({}, "restarting all loses everything")])
def test_a_restart_is_advised_only_if_the_state_outlives_it(monkeypatch, disk, advice):
    monkeypatch.setattr("stretto.runtime.admin.metrics.metrics_or_none", lambda *_: {"busy": {"session": 7, "number": 2}} | disk)
    config = loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore", durability="disk")
    with pytest.raises(StrettoError, match=f"cannot be interrupted on 0, 1, 2: .*{advice}"):
        _skip(config, "7:2", Stuck(7, 2, "stretch", {0: 5.0}), 0)
