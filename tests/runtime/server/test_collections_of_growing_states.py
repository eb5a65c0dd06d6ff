"""A state whose size estimate can miss its growth must not be taken for a leak."""

import gc
import sys
from types import SimpleNamespace

import pytest

import stretto
from stretto.core.user_code import user_code_of
from stretto.redis.store import RedisStore
from stretto.runtime.server.activity import state_bytes_of
from stretto.runtime.system import gc_policy
from stretto.services.service import ServiceMachine


class Leaking(stretto.Service):
    @stretto.operation
    def work(self) -> None:
        pass


@pytest.mark.parametrize(
    ("service", "collections"), [(None, 0), (RedisStore, 0), (Leaking, 1)], ids=["plain machine", "built-in service", "user's service"]
)
def test_only_a_users_service_is_suspected_of_leaks(monkeypatch, service, collections):
    machine = object() if service is None else ServiceMachine(service)
    state = SimpleNamespace(machine=machine, user_code=user_code_of(machine), arrival=None)
    guard = gc_policy.LeakGuard(lambda: state_bytes_of(SimpleNamespace(node=SimpleNamespace(state=state))))
    collected = []
    monkeypatch.setattr(gc_policy, "_LEAK_CHECK_S", 0)
    monkeypatch.setattr(sys, "getallocatedblocks", lambda: 1 << 40)
    monkeypatch.setattr(gc, "collect", lambda: collected.append(True))
    guard.check()
    assert len(collected) == collections
