"""The host of a replica's timer driver, on a real event loop, with a stand-in for its client."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from stretto.runtime.server import timer_host
from stretto.services.codec import ServiceCodec
from stretto.services.service import newest
from support.timer_services import SECOND, Alarms


@pytest.fixture
def open_client(monkeypatch):
    monkeypatch.setattr(timer_host, "ClientState", Mock())
    monkeypatch.setattr(timer_host, "ClientHost", Mock())
    return timer_host.ClientHost.open


async def fire_until_called(client):
    """Run the host of a leader with two due timers, until it has made their calls. Returns the replica's host."""
    machine = newest(Alarms)
    machine.execute(ServiceCodec(Alarms).encode("start_many", (2, 0.0)), SECOND, 0)
    replica = SimpleNamespace(
        now_ns=int,
        timer_schedule=lambda: machine.timer_schedule,
        leader_time_ns=lambda: SECOND,
        log_time_ns=lambda: SECOND,
        last_skip=lambda: None,
    )
    host = Mock(node=replica, loop=asyncio.get_running_loop(), wire=SimpleNamespace(stopped=False))
    with timer_host.firing_timers(Mock(), host, SimpleNamespace(signal=None)):
        async with asyncio.timeout(20):
            while client.call.call_count < 2:
                await asyncio.sleep(0.001)
    return host


def test_timers_fire_after_an_error_in_the_driver(open_client, monkeypatch):
    monkeypatch.setattr(timer_host, "_RETRY_NS", 1_000_000)
    client, error = Mock(), OSError(24, "Too many open files")
    open_client.side_effect = [error, client]
    host = asyncio.run(fire_until_called(client))
    host.failures.record.assert_called_once_with("timers", error)


def test_the_calls_of_a_round_share_an_order(open_client):
    """Calls without an order may overtake each other, and so would their timers."""
    asyncio.run(fire_until_called(open_client.return_value))
    (order,) = {call.args[3] for call in open_client.return_value.call.call_args_list}
    assert order != 0
