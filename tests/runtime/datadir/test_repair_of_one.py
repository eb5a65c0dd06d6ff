"""Whether a replica has others to recover from is decided by the members that its directory names, not by its file."""

import pytest

from stretto.cli.main import run
from stretto.core.errors import ConfigurationError
from stretto.core.membership import Membership
from stretto.runtime.datadir.epoch_file import EPOCH, LastEpoch
from stretto.runtime.local.cluster import LocalCluster, loopback_config


@pytest.mark.parametrize(
    ("in_file", "in_directory", "is_damaged", "said"),
    [(1, 3, True, "opened for a repair"), (3, 1, True, "no others to recover from"), (3, 1, False, "opened as it is")],
)
def test_a_repair_counts_the_present_members(tmp_path, monkeypatch, capsys, in_file, in_directory, is_damaged, said):
    def open_disk(*_, repair, owner, check):
        raise ConfigurationError("opened for a repair" if repair else "opened as it is")

    monkeypatch.setattr("stretto.runtime.server.replica.open_disk", open_disk)
    cluster = LocalCluster.create(tmp_path, loopback_config(in_file, "adaptive", "stretto.apps.kv:KeyValueStore", durability="disk"))
    places = (cluster.config.places[0], ("127.0.0.1", 1), ("127.0.0.1", 2))[:in_directory]
    members = Membership(1, cluster.config.cluster_digest(), bytes(16), places, (1,) * in_directory, 0, 9, bytes(16))
    cluster.data[0].mkdir()
    (cluster.data[0] / EPOCH).write_bytes(LastEpoch(members, 1, place=places[0]).content())
    if is_damaged:
        (cluster.data[0] / "log-0000000001.seg").write_bytes(b"damaged" * 100)
    assert run(["replica", "--config", str(cluster.file), "--index", "0", "--data", str(cluster.data[0]), "--repair"]) == 2
    assert said in capsys.readouterr().err
