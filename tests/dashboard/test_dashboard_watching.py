"""The threads behind the dashboard go on, whatever fails for a while."""

import json
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stretto.core.errors import ClusterUnavailable
from stretto.dashboard import watching
from stretto.dashboard.history import Latencies
from stretto.dashboard.server import data
from stretto.dashboard.watching import Latency, Watcher
from stretto.runtime.local.cluster import loopback_config
from stretto.runtime.net.key_file import holding_keys, keys_of
from stretto.security.keys import new_keyring, write_keys
from support.waiting import wait_for


def test_a_timeout_is_no_latency(monkeypatch):
    now_s, durations_s, measured = 0.0, [0.25, 5, 0.5], []

    def call():
        nonlocal now_s
        now_s += (seconds := durations_s.pop(0))
        if seconds == 5:
            raise ClusterUnavailable("no reply")

    def has_ended(seconds):
        measured.append(latency.measured())
        return not durations_s

    monkeypatch.setattr(watching, "time", SimpleNamespace(monotonic=lambda: now_s))
    latency = Latency(call)
    latency.run(SimpleNamespace(wait=has_ended))
    assert measured == [Latencies(), Latencies(250, 250), Latencies(stalled_ms=5_000), Latencies(500, 500)]


def test_polling_continues_after_a_failure(monkeypatch):
    looks, config = [], loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore")

    def ask(config, seconds):
        looks.append(1)
        if len(looks) < 3:
            raise RuntimeError("can't start new thread")
        return config, [{"metrics": None}] * config.n

    monkeypatch.setattr(watching, "ask_present_members", ask)
    monkeypatch.setattr(watching, "INTERVAL_SECONDS", 0.01)
    with Watcher(config, None) as watcher:
        monkeypatch.setattr(watcher.history, "add", lambda *seen: looks.append("seen"))
        wait_for(lambda: "seen" in looks, "it has seen the members")


@pytest.mark.parametrize("have_moved", [False, True])
def test_edited_addresses_count_if_the_members_answer_there(monkeypatch, tmp_path, have_moved):
    config = loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore")
    edited = replace(config, replicas=(config.replicas[0], *(replace(member, host="127.0.0.2") for member in config.replicas[1:])))
    (tmp_path / "cluster.toml").write_text(edited.to_toml())
    answering = edited.replicas if have_moved else config.replicas[:2]
    seen = []

    def ask(config, seconds):
        return config, [{"metrics": {} if member in answering else None} for member in config.replicas]

    monkeypatch.setattr(watching, "ask_present_members", ask)
    watcher = Watcher(config, None, tmp_path / "cluster.toml")
    monkeypatch.setattr(watcher.history, "add", lambda _, config, *rest: seen.append(config.replicas))
    with watcher:
        wait_for(lambda: seen, "it has looked")
    assert seen[0] == (edited if have_moved else config).replicas


@pytest.mark.parametrize("new", ["name", "keyring", None])
def test_a_new_cluster_in_the_same_directory_is_no_quorum_loss(tmp_path, new):
    file, keyring = tmp_path / "cluster.toml", tmp_path / "cluster.keys"
    config = replace(loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore"), keys=str(keyring))
    file.write_text((replace(config, name="other") if new == "name" else config).to_toml())
    write_keys(keyring, new_keyring())
    watcher = Watcher(config, None, file)
    with holding_keys():
        keys_of(config)
        if new == "keyring":
            write_keys(keyring, new_keyring())
        watcher._poll()
    warnings = str(json.loads(data(watcher.history, 0))["warnings"])
    assert ("names another cluster" in warnings, "rescue" in warnings) == (new is not None, new is None)
