"""Fatal and non-fatal errors: each component around a node is made to fail."""

import asyncio
import signal
from collections import Counter
from contextlib import closing

import pytest

from stretto.catalog import protocol_for
from stretto.core.membership import Membership
from stretto.runtime.host.bursts import Bursts
from stretto.runtime.host.client_host import ClientHost
from stretto.runtime.host.node_host import NodeHost
from stretto.runtime.net import sockets
from stretto.runtime.net.sockets import open_client_sockets
from stretto.runtime.server.watchdog import Watchdog
from stretto.runtime.system import timers
from support.hosting import Note, local_config

CONFIG = local_config(3)


class Full(OSError):
    """The system is out of resources."""

    def __init__(self, *_):
        super().__init__(24, "Too many open files")


def failing(*_, **__):
    raise Full


def failures_of(node):
    return dict(node.port.failures.counts)


@pytest.mark.parametrize("entry", ["message", "own message", "timer", "timer without a delay", "stream"])
def test_failed_node_is_reported_and_sends_nothing_more(play, entry):
    async def scenario(hosting):
        node, other, client = hosting.replica(0), hosting.replica(1), hosting.client()
        await hosting.until(lambda: all(client.port.address in each.port.peers.endpoints for each in (node, other)))
        errors = []
        node.port.bursts._on_failed = errors.append

        def fail(*_):
            node.port.send(client.port.address, Note(1))
            raise ZeroDivisionError

        node.reaction = node.on_timer = fail
        {
            "message": lambda: client.port.send(0, Note(1)),
            "own message": lambda: node.port.send(0, Note(1)),
            "timer": lambda: node.port.set_timer("x", 1_000_000),
            "timer without a delay": lambda: node.port.set_timer("x", 0),
            "stream": lambda: client.port.send(0, Note(1, bytes(100_000))),
        }[entry]()
        await hosting.until(lambda: errors)
        node.port.send(client.port.address, Note(2))
        other.port.send(client.port.address, Note(3))
        await hosting.until(lambda: client.got)
        assert client.numbers() == [3]
        assert [type(error) for error in errors] == [ZeroDivisionError]

    play(CONFIG, scenario)


def test_failed_network_checks_do_not_affect_timers(play, monkeypatch):
    async def scenario(hosting):
        node = hosting.replica(0)
        node.port.network_monitor.run = failing

        def again(name):
            node.fired.append(name)
            node.port.set_timer(name, 20_000_000)

        node.on_timer = again
        node.port.set_timer("x", 1_000_000)
        await hosting.until(lambda: failures_of(node).get("a look at the network", 0) > 1 and len(node.fired) > 5)

    play(CONFIG, scenario)


def test_timer_fires_when_no_kernel_timer_is_available(monkeypatch):
    monkeypatch.setattr(timers, "Alarm", failing)

    async def main():
        fired = asyncio.Event()
        with closing(timers.Timers(asyncio.get_running_loop(), lambda name: fired.set(), precise=True)) as made:
            made.set("x", 1_000)
            await asyncio.wait_for(fired.wait(), 60)

    asyncio.run(main())


def test_a_line_that_cannot_be_logged_is_dropped(play):
    async def scenario(hosting):
        node = hosting.replica(0)
        node.port._report = failing
        node.port.report("something")
        assert failures_of(node) == {"a line of the log": 1}

    play(CONFIG, scenario)


def test_membership_change_is_retried_until_it_succeeds(play):
    async def scenario(hosting):
        node = hosting.client()
        followed = []

        def follow(membership):
            followed.append(membership)
            if len(followed) < 3:
                raise Full

        node.port._on_succeeded = follow
        node.port.succeed(Membership(1, CONFIG.cluster_digest(), bytes(8), CONFIG.places, (1, 1, 1), 0, 1, bytes(16)))
        await hosting.until(lambda: len(followed) == 3)
        assert failures_of(node) == {"going on with other members": 2}

    play(CONFIG, scenario)


@pytest.mark.parametrize("multicast", [False, True])
def test_unreadable_sockets_are_reopened(play, multicast):
    async def scenario(hosting):
        node, client = hosting.replica(0), hosting.client()
        endpoint = node.port.sockets.endpoint
        node.port.wire.receivers = (failing,) * len(node.port.wire.receivers)
        node.on_timer = lambda name: node.port.set_timer(name, 1_000_000)
        node.on_timer("x")

        def speak(name):
            client.port.multicast(Note(1))
            client.port.send(0, Note(2))
            client.port.set_timer(name, 10_000_000)

        client.on_timer = speak
        speak("x")
        await hosting.until(lambda: {1, 2} <= set(node.numbers()))
        assert node.port.sockets.endpoint == endpoint
        assert failures_of(node)["receiving"] > 1

    play(local_config(3, multicast=multicast), scenario)


def test_failed_socket_registration_is_retried(play, monkeypatch):
    async def scenario(hosting):
        loop = asyncio.get_running_loop()
        for name in ("serve", "add_reader"):
            if hasattr(loop, name):
                monkeypatch.setattr(loop, name, failing)
        host = hosting.client().port
        monkeypatch.undo()
        assert host.failures.counts["waiting for datagrams"] >= 1
        node = host.node
        node.on_timer = lambda name: host.set_timer(name, 1_000_000)
        node.on_timer("x")
        replica = hosting.replica(0)
        replica.reaction = replica.port.send
        host.send(0, Note(1))
        await hosting.until(lambda: node.got)

    play(CONFIG, scenario)


def test_loop_exceptions_are_counted_and_not_fatal():
    async def main():
        loop = asyncio.get_running_loop()
        host = NodeHost(loop, CONFIG, (Note,), open_client_sockets(CONFIG), member=None, report=failing)
        host.failures.take_from(loop)
        loop.call_soon(failing)
        loop.call_exception_handler({"message": "no more files", "socket": None})
        await asyncio.sleep(0.01)
        host.close()
        return host.failures.counts

    assert asyncio.run(main()) == Counter({"a task beside the node": 1, "a connection": 1})


@pytest.mark.parametrize("part", ["setitimer", "progress"])
def test_failed_alarm_is_not_blamed_on_the_interrupted_operation(play, monkeypatch, part):
    async def scenario(hosting):
        node = hosting.replica(0)
        with Watchdog(node.port, CONFIG, lambda event, details: None):
            monkeypatch.setattr(signal if part == "setitimer" else Bursts, part, failing)
            signal.raise_signal(signal.SIGALRM)
            monkeypatch.undo()

    play(CONFIG, scenario)


def test_failed_reopen_leaks_no_sockets(monkeypatch):
    opened = open_client_sockets(CONFIG)
    made = []
    new = sockets._datagram_socket
    monkeypatch.setattr(sockets, "_datagram_socket", lambda *arguments: made.append(new(*arguments)) or made[-1])
    monkeypatch.setattr(type(opened), "endpoint", property(failing))
    with pytest.raises(Full):
        sockets.reopen_sockets(CONFIG, opened)
    assert [sock.fileno() for sock in made] == [-1]
    opened.close()


def test_the_metrics_of_a_client_count_its_failed_calls():
    with closing(asyncio.new_event_loop()) as loop, closing(ClientHost(protocol_for(CONFIG), CONFIG, loop)) as client:
        client.call(bytes(CONFIG.limits.max_request_bytes + 1), lambda outcome: None)
        assert client.metrics()["failures"] == {"RequestTooLarge": 1}
