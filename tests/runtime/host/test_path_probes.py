"""Probes: what size a path carries, where a client is, and which settings another node has."""

import logging
import socket
from collections.abc import Callable

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from stretto.core.config import ClusterConfig, Epoch, Limits
from stretto.core.framing import VERSION
from stretto.runtime.host.path_probes import Path, Probe, frame_of, probe_in
from stretto.runtime.net.addresses import endpoint_of, endpoint_to_int, member_endpoint
from support.hosting import Hosting, Note, Recorder, Scenario, local_config

Play = Callable[[ClusterConfig, Scenario], None]
MS = 1_000_000
PROBE = Probe(True, 1 << 41, 1_472, {"name": "a", "replicas": 3})


def carried(path: Path, largest: int, rounds: int) -> list[int]:
    """What is known of a path that carries up to `largest` bytes, after each round."""
    known = []
    for _ in range(rounds):
        for size in path.begin_round():
            if size <= largest:
                path.on_reply(size)
        known.append(path.largest)
    return known


def test_path_limit_falls_after_several_rounds_and_recovers_after_one() -> None:
    path = Path(1_472)
    assert carried(path, 1_472, 3) == [1_472] * 3
    assert not path.is_in_doubt
    assert carried(path, 1_400, 7) == [1_472] * 5 + [1_372] * 2
    assert not path.is_in_doubt
    assert carried(path, 0, 20) == [1_372] * 20  # nobody answers: nothing is learned
    assert carried(path, 600, 7)[-1] == 512
    assert carried(path, 1_472, 1) == [1_472]


def test_lost_probe_does_not_lower_the_path_limit() -> None:
    path = Path(16_384)
    for _ in range(20):
        assert carried(path, 1_472, 4) == [16_384] * 4
        assert path.is_in_doubt
        carried(path, 16_384, 2)


@pytest.mark.thorough
@given(st.binary(max_size=100), st.integers(0, 200))
def test_invalid_probe_decodes_to_none(noise: bytes, place: int) -> None:
    assert probe_in(frame_of(PROBE, 512)) == PROBE
    frame = frame_of(PROBE, 0)
    for data in (noise, frame[:5] + noise, frame[:place], frame[:place] + noise + frame[place + 1 :]):
        assert isinstance(probe_in(data), Probe | None)


def ticking(node: Recorder) -> Recorder:
    """A node with a timer, as all that run have."""
    on_timer = node.on_timer

    def again(name: str) -> None:
        on_timer(name)
        node.port.set_timer("tick", 5 * MS)

    node.on_timer = again  # type: ignore[method-assign]
    node.port.set_timer("tick", 5 * MS)
    return node


def test_mismatched_setting_is_logged_on_both_sides(play: Play, caplog: pytest.LogCaptureFixture) -> None:
    config = local_config(3)
    other = msgspec.structs.replace(config, service="other:Service", limits=Limits(batch_size=7), timeouts=config.timeouts)

    async def scenario(hosting: Hosting) -> None:
        hosting.replica(0)
        hosting.config = other
        ticking(hosting.client())
        await hosting.until(lambda: len(caplog.records) >= 2)

    caplog.set_level(logging.WARNING)
    play(config, scenario)
    mine, theirs = repr(config.service), repr(other.service)
    told = {record.name: record.getMessage() for record in caplog.records}
    assert f"has {theirs}, this one {mine}" in told["stretto.replica"]
    assert f"has {mine}, this one {theirs}" in told["stretto.client"]
    assert all(text.startswith("service: the node at 127.0.0.1:") for text in told.values())
    assert len(caplog.records) == 2, "once a minute is enough"


def test_local_settings_may_differ(play: Play) -> None:
    """A client takes smaller datagrams than a replica sends, and has another name for its host."""
    config = msgspec.structs.replace(local_config(1), limits=Limits(max_datagram_bytes=16_384))
    [member] = config.replicas
    other = msgspec.structs.replace(config, limits=Limits(), replicas=(msgspec.structs.replace(member, host="localhost"),))

    async def scenario(hosting: Hosting) -> None:
        server = hosting.replica(0)
        server.reaction = lambda source, note: server.port.send(source, note)
        hosting.config = other
        client = ticking(hosting.client())

        def is_answered() -> bool:
            client.port.send(0, Note(1, bytes(1_400)))
            client.port.send(0, Note(2, bytes(1_400)))  # the replies share a datagram of the replica's size
            return client.got != []

        await hosting.until(is_answered)
        assert server.port.metrics()["stream_frames_sent"] >= 1

    play(config, scenario)


def test_client_retransmits_as_soon_as_the_path_limit_falls(play: Play) -> None:
    config = msgspec.structs.replace(local_config(1), limits=Limits(max_datagram_bytes=1_472))

    async def scenario(hosting: Hosting) -> None:
        server, client = hosting.replica(0), ticking(hosting.client())
        probing = server.port.network_monitor.probing
        on_frame = probing.on_frame
        probing.on_frame = lambda source, frame: len(frame) > 1_400 or on_frame(source, frame)  # type: ignore[method-assign]
        sent_again: list[int] = []
        client.retransmissions = 1  # type: ignore[attr-defined]
        client.send_again = lambda: sent_again.append(client.port.transport.largest_datagram)  # type: ignore[attr-defined]
        del client.port.network_monitor._client  # cached at the start, when the node lacked these two
        await hosting.until(lambda: sent_again)
        assert sent_again == [1_372]

    play(config, scenario)


def test_replies_go_to_the_clients_last_source_endpoint(play: Play) -> None:
    config = local_config(1)

    async def scenario(hosting: Hosting) -> None:
        server, client = hosting.replica(0), hosting.client()
        server.reaction = lambda source, note: server.port.send(source, note)
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as elsewhere:
            elsewhere.bind(("127.0.0.9", 0))
            elsewhere.setblocking(False)
            probe = Probe(False, client.port.address, 1_472, config.common() | {"setting of a later release": 1}, message_version=VERSION)
            elsewhere.sendto(frame_of(probe, 0), endpoint_of(member_endpoint(config, 0)))
            await hosting.until(lambda: server.port.peers.endpoints.get(client.port.address) == endpoint_to_int(elsewhere.getsockname()))
            server.port.send(client.port.address, Note(1))
            await hosting.until(lambda: server.port.wire.datagrams_sent == 1)
            assert len(elsewhere.recv(2_000)) > 0
        client.port.send(0, Note(2))
        await hosting.until(lambda: client.got)

    play(config, scenario)


def test_observer_mistaken_for_a_member_causes_no_settings_warning(play: Play, caplog: pytest.LogCaptureFixture) -> None:
    config = local_config(3)

    async def scenario(hosting: Hosting) -> None:
        hosting.replica(0)
        hosting.config = config
        ticking(hosting.client())
        await hosting.until(lambda: len(caplog.records) >= 2)

    caplog.set_level(logging.WARNING)
    play(config.observed_at(config.places[0]), scenario)
    assert all("who is a member and who an observer" in record.getMessage() for record in caplog.records)


def test_a_member_without_timers_checks_the_network_while_messages_arrive(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    """A follower's timer does not fire while it gets heartbeats, which may be rarer than checks."""
    monkeypatch.setattr("stretto.runtime.host.network_monitor._ACTIVE_NS", 3_600 * 10**9)
    monkeypatch.setattr("stretto.runtime.host.network_monitor._AGAIN_NS", 3_600 * 10**9)

    async def scenario(hosting: Hosting) -> None:
        replica, client = hosting.replica(0), hosting.client()
        client.port.send(0, Note(1))
        await hosting.until(lambda: replica.got)
        monitor, checks = replica.port.network_monitor, []
        monitor.check()
        monitor.run = lambda: checks.append(True)
        await hosting.until(lambda: len(checks) > 1, 5)  # the first finds no new message

    play(local_config(1), scenario)


def test_a_client_of_a_later_epoch_asks_the_members_without_waiting_for_silence(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    config, asked = local_config(1), []
    monkeypatch.setattr("stretto.runtime.host.network_monitor._SILENCE_NS", 1 << 62)
    monkeypatch.setattr(
        "stretto.runtime.host.network_monitor.NetworkMonitor.discover_members", lambda _, endpoints: asked.extend(endpoints)
    )

    async def scenario(hosting: Hosting) -> None:
        hosting.replica(0)
        hosting.config = msgspec.structs.replace(config, epoch=Epoch(1, config.cluster_digest().hex()))
        ticking(hosting.client())
        await hosting.until(lambda: member_endpoint(config, 0) in asked)

    play(config, scenario)


def test_probe_of_a_later_epoch_with_the_same_index_is_no_echo(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    config, asked = local_config(1), []
    monkeypatch.setattr(
        "stretto.runtime.host.network_monitor.NetworkMonitor.discover_members", lambda _, endpoints: asked.extend(endpoints)
    )

    async def scenario(hosting: Hosting) -> None:
        probing, source = hosting.replica(0).port.network_monitor.probing, endpoint_to_int(("127.0.0.9", 1))
        probing.on_frame(source, frame_of(Probe(False, 0, 1_472, config.common() | {"epoch": 1}, message_version=VERSION), 0))
        assert (asked, probing.group.echoes) == ([source], 0)

    play(config, scenario)
