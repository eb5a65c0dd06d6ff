"""An observer that would give up its cluster's state for other members first waits for silent ones."""

import asyncio
import logging
from contextlib import ExitStack
from types import SimpleNamespace

import msgspec
import pytest

from stretto import catalog
from stretto.core.membership import Membership
from stretto.core.state_machine import NullMachine
from stretto.runtime.admin import discovery
from stretto.runtime.admin.member_status import decode_status
from stretto.runtime.host.node_host import NodeHost
from stretto.runtime.local.cluster import loopback_config
from stretto.runtime.net.ports import free_ports
from stretto.runtime.server.observer import Observer
from stretto.runtime.system.error_policy import Failures


@pytest.mark.parametrize("is_probed", [False, True], ids=["it asks a member", "an unknown sender probes it"])
@pytest.mark.parametrize(("silence_s", "follows"), [(5, False), (60, True)])
def test_an_observer_waits_for_silent_members_before_it_leaves_its_cluster(monkeypatch, is_probed, silence_s, follows):
    """The third member has data from before a restore, and the others are paused."""
    config = loopback_config(3, "adaptive", "stretto.core.state_machine:NullMachine", multicast=False)
    place, followed, slept, endpoints = ("127.0.0.1", *free_ports("127.0.0.1", 1)), [], [], [1 << 16]
    members = Membership(1, config.cluster_digest(), b"former", (*config.places[1:], place), (1, 2, 3), 0, 0, b"")
    present = {"in_service": True, "life": b"present".hex()}
    third = {"life": members.cluster_id.hex(), "epoch": 1, "membership": msgspec.to_builtins(members)}

    def statuses(_):
        others = present if sum(slept) >= silence_s else None
        return list(map(decode_status, [others, others, third]))

    monkeypatch.setattr(discovery, "time", SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append))
    monkeypatch.setattr(discovery, "ask", lambda *_: third)
    monkeypatch.setattr(discovery, "_fetch_statuses", statuses)
    monkeypatch.setattr(discovery.Discovery, "_notify", lambda _, callback: callback())
    monkeypatch.setattr(NodeHost, "succeed", lambda _, membership: followed.append(membership))
    failures, exit_detector = Failures(logging.getLogger(__name__)), SimpleNamespace(follow=lambda host: None)
    observer = Observer(catalog.protocol(config.protocol), NullMachine, place, failures, exit_detector, None)

    async def discover():
        with ExitStack() as opened:
            node, host, answering = observer._start_nodes(config, None, None, asyncio.get_running_loop().create_future(), opened)
            monkeypatch.setattr(type(node), "cluster_id", b"present")
            (answering if is_probed else host).network_monitor.discovery._ask(endpoints, endpoints if is_probed else ())

    asyncio.run(discover())
    assert followed == [members] * follows
    assert sum(slept) == min(silence_s, discovery._SILENCE_S)
