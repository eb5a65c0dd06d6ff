"""The files of a running cluster are edited, rightly or by mistake. Calls go on, and the HTTP endpoints stay accurate."""

import asyncio
import json
from contextlib import closing
from threading import Event
from unittest.mock import Mock
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
from msgspec.structs import replace

import stretto
from stretto.catalog import protocol_for
from stretto.core.config import ClusterConfig, Member
from stretto.core.errors import ConfigurationError
from stretto.core.framing import VERSION
from stretto.core.roles import Role
from stretto.runtime.host.client_host import ClientHost
from stretto.runtime.host.encryption import Encryption
from stretto.runtime.host.network_monitor import NetworkMonitor
from stretto.runtime.host.path_probes import Probe, frame_of
from stretto.runtime.host.peers import Peers
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from stretto.runtime.net.key_file import holding_keys, keys_of
from stretto.runtime.net.ports import free_ports
from stretto.runtime.net.resolver import Names
from stretto.runtime.system import file_reload
from stretto.security.keys import client_key, new_keyring, revoked, rotated, write_keys
from support.hosting import patient
from support.waiting import wait_for


@pytest.mark.parametrize(
    ("hosts", "refusal"),
    [
        (("127.0.0.1", "127.0.0.3", "127.0.0.2"), "replicas[1] has the address of replicas[2]"),
        (("192.0.2.1", "192.0.2.2", "192.0.2.3"), "this member cannot listen at 192.0.2.1:"),
        (("127.0.0.4", "127.0.0.5", "127.0.0.3"), None),
    ],
)
def test_edited_addresses_that_would_cut_off_a_member_are_refused(tmp_path, hosts, refusal):
    config = ClusterConfig(tuple(Member(f"127.0.0.{number}", 7000) for number in (1, 2, 3)))
    edited = replace(config, replicas=tuple(Member(host, 7000) for host in hosts))
    names = Names(config, LocalCluster.create(tmp_path, edited).file, 0)
    names.look_up()
    wait_for(lambda: names.completed_lookups, "the file is read")
    assert names.known() == Names(config if refusal else edited).known()
    assert [refusal in text and str(tmp_path) in text for text in names.refusals] == ([True] if refusal else [])


@pytest.mark.parametrize("then", ["falls silent", "speaks from the new address"])
def test_previous_address_is_kept_while_the_member_replies_there(monkeypatch, then):
    config = ClusterConfig(tuple(Member(f"127.0.0.{number}", 7000) for number in (1, 2, 3)))
    known, now_ns = Names(config).known(), 10**12
    for module in ("network_monitor", "path_probes"):
        monkeypatch.setattr(f"stretto.runtime.host.{module}.monotonic_ns", lambda: now_ns)
    peers = Peers(config, 0, Mock())
    peers.place(known)
    transport = Mock(address=0, peers=peers, encryption=None, largest_datagram=1_400, overhead_bytes=0)
    transport.sockets.endpoint = known[0]
    transport.sockets.names = Mock(known=known.copy, problems=dict, refusals=[], completed_lookups=0)
    monkeypatch.setattr("stretto.runtime.host.network_monitor.open_again", lambda *_: None)
    network_monitor, previous = NetworkMonitor(transport, Mock(is_unreadable=False), version_guard=Mock(), discovery=Mock()), known[1]
    answer = frame_of(Probe(False, 1, 1_400, config.common(), message_version=VERSION), 1_400)
    known[1] += 1
    for _ in range(20):
        network_monitor.probing.on_frame(previous, answer)
        now_ns += 10**9
        network_monitor.run()
        assert peers.endpoints[1] == previous
    if then == "falls silent":
        now_ns += 10**10
    else:
        network_monitor.probing.on_frame(known[1], answer)
    network_monitor.run()
    assert peers.endpoints == known


def client_encryption(config, keys):
    return Encryption(keys, Peers(config, None, Mock()), Mock(), send=Mock(), listed=Mock(), report=Mock())


def test_a_serving_process_keeps_its_keys_until_the_file_has_newer_ones(tmp_path):
    file, keyring = tmp_path / "ring", new_keyring()
    config = ClusterConfig((Member("127.0.0.1", 7000),), keys=str(file))
    write_keys(file, keyring)
    with holding_keys():
        assert keys_of(config) == keyring
        for spoil in (lambda: file.chmod(0o644), lambda: write_keys(file, new_keyring()), lambda: file.write_text(""), file.unlink):
            spoil()
            assert keys_of(config) == keyring
        write_keys(file, newer := rotated(keyring)[0])
        assert keys_of(config) == newer
        file.unlink()
    with pytest.raises(ConfigurationError):
        keys_of(config)


def test_a_running_process_takes_newer_keys_and_never_older_ones(tmp_path):
    keyrings = [new_keyring()]
    for _ in range(4):
        keyrings.append(rotated(keyrings[-1])[0])
    keyrings.append(revoked(keyrings[-1], "shop"))
    file = tmp_path / "keys"
    config = replace(loopback_config(1, "adaptive", "stretto.apps.kv:KeyValueStore"), keys=str(file))
    for history in (keyrings, [client_key(keyring, Role.WRITER, "shop") for keyring in keyrings[:2]]):
        write_keys(file, history[0])
        with holding_keys():
            encryption = client_encryption(config, keys_of(config))
            for count, keys in enumerate(history):
                write_keys(file, keys)
                encryption.problems = ["read the file, even if its time is the same"]
                encryption.read_again()
                assert (encryption.keys, encryption.problems) == (keys, [])
                for older in history[:count]:
                    write_keys(file, older)
                    assert keys_of(config) == keys
                    encryption.problems = ["read the file"]
                    encryption.read_again()
                    assert encryption.keys == keys
                    assert "older" in encryption.problems[0]


def test_keyring_fingerprint_covers_every_field_that_members_use():
    keyring = new_keyring()
    added, added_elsewhere = rotated(keyring)[0], rotated(keyring)[0]
    keyrings = [keyring, added, added_elsewhere, used := rotated(added)[0], rotated(used)[0], revoked(keyring, "shop")]
    assert len({each.fingerprint for each in keyrings}) == len(keyrings)
    assert replace(keyring, made=("shop",)).fingerprint == keyring.fingerprint


def test_a_member_whose_node_has_no_timers_takes_new_keys(tmp_path, play, monkeypatch):
    """The side of an observer that answers reads and admin requests is such a member."""
    monkeypatch.setattr("stretto.runtime.host.network_monitor._AGAIN_NS", 10**7)
    monkeypatch.setattr("stretto.runtime.host.network_monitor._LOOKUPS_NS", 10**7)
    write_keys(file := tmp_path / "ring", keyring := new_keyring())

    async def scenario(hosting):
        hosting.replica(0)
        for newer in (added := rotated(keyring)[0], rotated(added)[0]):
            write_keys(file, newer)
            await hosting.until(lambda newer=newer: hosting.hosts[0].metrics()["ring"] == newer.fingerprint, 20)

    play(replace(loopback_config(1, "adaptive", "stretto.apps.kv:KeyValueStore"), keys=str(file)), scenario)


@pytest.mark.processes
@pytest.mark.thorough
def test_http_endpoints_survive_a_missing_key_file_and_a_moved_member(tmp_path, clusters):
    write_keys(keys := tmp_path / "ring", new_keyring())
    config = replace(patient(loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore", http=True)), keys=str(keys))
    clusters.append(cluster := LocalCluster.create(tmp_path / "cluster", config))
    cluster.start()

    def has_only_warnings_of_keys():
        try:
            with urlopen(f"http://127.0.0.1:{config.replicas[0].port + 1}/status", timeout=60) as page:
                warnings = json.load(page)["warnings"]
        except HTTPError as error:
            error.close()
            return False
        return len(warnings) == 3 and all("keeping the previous keys" in text for text in warnings)

    with stretto.connect(config) as client:
        keys.chmod(0o644)
        [port] = free_ports("127.0.0.1", 1)
        cluster.file.write_text(cluster.file.read_text().replace(f"port = {config.replicas[2].port}", f"port = {port}"))
        wait_for(lambda: f"this node is at 127.0.0.1:{port}" in cluster.logs[2].read_text(), "it has moved")
        wait_for(has_only_warnings_of_keys, "all three answer")
        client.execute(b"")


def test_hung_file_system_delays_a_process_only_once(tmp_path, monkeypatch):
    write_keys(file := tmp_path / "ring", keyring := new_keyring())
    config = replace(loopback_config(1, "adaptive", "stretto.apps.kv:KeyValueStore"), keys=str(file))
    encryption, renewed = client_encryption(config, keyring), file_reload.Renewed([file], file.read_text, Mock())
    previous, answers, looks, mark = renewed.value, Event(), [], file_reload._mark
    write_keys(file, newer := rotated(keyring)[0])
    monkeypatch.setattr(file_reload, "_mark", lambda file: (looks.append(file), answers.wait(60), mark(file))[-1])
    with monkeypatch.context() as impatient:
        impatient.setattr(file_reload, "_TIMEOUT_S", 0.01)
        for _ in range(5):
            encryption.read_again()
            assert (encryption.keys, renewed.value) == (keyring, previous)
    assert "does not respond" in encryption.problems[0]
    assert len(looks) <= 2
    answers.set()
    wait_for(lambda: encryption.read_again() or (encryption.keys, encryption.problems) == (newer, []), "the new keys count")
    wait_for(lambda: renewed.value != previous, "the new text counts")


def test_a_client_with_short_calls_and_long_pauses_asks_for_the_members(monkeypatch):
    now_ns, asked, config = 10**12, [], loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore")
    monkeypatch.setattr("stretto.runtime.host.network_monitor.monotonic_ns", lambda: now_ns)
    with closing(asyncio.new_event_loop()) as loop, closing(ClientHost(protocol_for(config), config, loop)) as client:
        client.host.network_monitor.discover_members = asked.append
        for step_ms in (2_000, 100, 100) * 3:
            now_ns += step_ms * 1_000_000
            client.host.network_monitor.run()
    assert asked
