"""What `stretto status` says about a busy replica."""

from types import SimpleNamespace

import pytest

from stretto.apps.kv import KeyValueStore
from stretto.replication.messages import CONFIGURATION, OPEN_SESSION, Configuration, Request
from stretto.replication.rsm.config_entries import encode_configuration
from stretto.replication.rsm.state import ReplicatedState
from stretto.runtime.admin.health import warnings
from stretto.runtime.local.cluster import loopback_config
from stretto.runtime.server.activity import occupation
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine

CONFIG = loopback_config(1, "adaptive", "stretto.apps.kv:KeyValueStore")


@pytest.mark.parametrize(
    ("session", "operations", "ending"),
    [
        (CONFIGURATION, (encode_configuration(Configuration(2, 1)),), "work of its own, such as an upgrade"),
        (OPEN_SESSION, (), "work of its own, such as an upgrade"),
        (None, (ServiceCodec(KeyValueStore).encode("get", [b"key"]),), "if it does not end: stretto log skip"),
    ],
    ids=["upgrade", "new session", "call"],
)
def test_status_advises_skipping_only_a_call(session, operations, ending):
    state = ReplicatedState(ServiceMachine(KeyValueStore), 1, 1_000)
    state.set_cluster_id(bytes(16))
    state.append(Request(0, OPEN_SESSION, 7, 0, 0, ()))
    [opened] = state.sessions.records
    state.append(Request(0, opened if session is None else session, 1, 0, 0, operations))
    host = SimpleNamespace(node=SimpleNamespace(state=state), bursts=SimpleNamespace(syncs=0))
    metrics = {"in_service": True, "view": 0, "leader": 0, "busy": {"for_s": 5.0, **occupation(host)}}
    lines = warnings(CONFIG, [{"index": 0, "address": "h:0", "state": "running", "metrics": metrics}])
    assert {line.endswith(ending) for line in lines if "has been busy" in line} == {True}
