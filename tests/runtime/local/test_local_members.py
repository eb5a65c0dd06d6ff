"""`stretto cluster` follows later members by the rule of all other commands."""

import msgspec
import pytest

from stretto.cli import cluster as cluster_command
from stretto.core.errors import ConfigurationError
from stretto.core.membership import Membership
from stretto.runtime.admin.member_status import decode_status
from stretto.runtime.datadir.epoch_file import EPOCH, LastEpoch
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from stretto.runtime.local.members import any_member_runs, with_latest_members
from stretto.runtime.net.ports import free_ports

SERVES = {"in_service": True, "status": "normal", "life": b"present".hex(), "pid": 1}


@pytest.fixture
def cluster(tmp_path):
    return LocalCluster.create(tmp_path, loopback_config(3, "adaptive", "stretto.batteries:Counters", durability="disk"))


def record_members(cluster, index, cluster_id, epoch=1):
    """Let a replica's directory name later members, of which it is the only listed one."""
    place = cluster.config.places[index]
    places = (place, *(("127.0.0.1", port) for port in free_ports("127.0.0.1", 2)))
    members = Membership(epoch, cluster.config.cluster_digest(), cluster_id, places, (1, 2, 3), 0, 0, b"")
    cluster.data[index].mkdir()
    (cluster.data[index] / EPOCH).write_bytes(LastEpoch(members, 1, place=place).content())
    return members


def let_reply(monkeypatch, cluster, replies):
    """The listed replicas that have a reply run here. No other member replies."""
    by_place = dict(zip(cluster.config.places, replies, strict=True))
    for module in ("admin.metrics", "local.cluster", "local.members"):
        monkeypatch.setattr(f"stretto.runtime.{module}.metrics_or_none", lambda config, index, *_: by_place.get(config.places[index]))
    monkeypatch.setattr(LocalCluster, "state", lambda _, index: "running" if replies[index] else "stopped")
    monkeypatch.setattr(LocalCluster, "_version_mismatch", lambda *_: None)
    monkeypatch.setattr("stretto.runtime.system.pid_file.PidFile.pid", lambda _: 1)


@pytest.mark.parametrize("runs", [False, True])
@pytest.mark.parametrize("second", [SERVES, None])
@pytest.mark.parametrize(("cluster_id", "epoch"), [(b"present", 1), (b"former", 0)])
def test_status_shows_no_members_from_before_a_restore(cluster, monkeypatch, cluster_id, epoch, second, runs):
    members, shown = record_members(cluster, 2, cluster_id), []
    third = {"life": cluster_id.hex(), "membership": msgspec.to_builtins(members), "pid": 1}
    let_reply(monkeypatch, cluster, [SERVES, second, third if runs else None])
    monkeypatch.setattr(cluster_command, "ask_present_members", lambda config: (config, []))
    monkeypatch.setattr(cluster_command, "show", lambda file, ask, *_, **__: shown.append(ask()[0].epoch_number))
    cluster_command.status.callback(cluster.directory, False, False)
    assert shown == [epoch]


@pytest.mark.parametrize(
    ("cluster_id", "advice"),
    [(b"present", "is from before the members changed"), (b"former", "has a different cluster ID .* move its data directory away")],
)
def test_up_advises_no_file_of_the_cluster_from_before_a_restore(cluster, monkeypatch, cluster_id, advice):
    record_members(cluster, 2, cluster_id)
    let_reply(monkeypatch, cluster, [SERVES, None, None])
    with pytest.raises(ConfigurationError, match=advice):
        cluster.start()


def test_members_from_before_a_restore_hide_no_running_member(cluster, monkeypatch):
    """Else `down` would reset the file to the first epoch under that member."""
    record_members(cluster, 2, b"former")
    let_reply(monkeypatch, cluster, [SERVES, None, None])
    assert any_member_runs(cluster.config, cluster.data, 0.01)


def test_the_directory_of_a_stopped_replica_refutes_members_with_another_cluster_id(cluster):
    record_members(cluster, 0, b"present")
    record_members(cluster, 2, b"former", epoch=2)
    assert with_latest_members(cluster.config, cluster.data, [decode_status(None)] * 3) is cluster.config
