"""The report of `stretto bench` names the server that it has measured."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from stretto.lab.bench.sites import probes


@pytest.mark.parametrize(
    ("info", "name"), [({"redis_version": "8.8.0"}, "Redis 8.8.0"), ({"redis_version": "7.2.4", "valkey_version": "9.1.0"}, "Valkey 9.1.0")]
)
def test_valkey_is_not_reported_as_redis(monkeypatch, info, name):
    client = SimpleNamespace(set=lambda key, value: True, wait=lambda replicas, timeout_ms: replicas, info=lambda: info)
    monkeypatch.setattr(probes, "redis_client", lambda target: nullcontext(client))
    assert probes.redis_ready({}, 2) == name
