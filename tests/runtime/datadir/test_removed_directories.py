"""The directory that a removed member has left behind."""

import pytest

from stretto.core.membership import Membership
from stretto.runtime.datadir.epoch_file import EPOCH, LastEpoch
from stretto.runtime.local.cluster import ClusterFailure, LocalCluster, loopback_config
from stretto.runtime.server.address_edits import present_config

CONFIG = loopback_config(3, "adaptive", "stretto.apps.kv:KeyValueStore")


def members(epoch, *places):
    return Membership(epoch, CONFIG.cluster_digest(), bytes(16), places, (1,) * len(places), 0, 9, bytes(16))


def test_removed_member_queries_the_edited_addresses():
    previous, edited, own = CONFIG.places
    config = CONFIG.with_members(members(1, edited))
    assert present_config(config, own, LastEpoch(members(1, previous), 1, place=own), None).places == (edited,)


def test_majority_that_rejoined_elsewhere_is_not_started_on_removed_directories(tmp_path):
    for index, place in enumerate(CONFIG.places):
        (data := tmp_path / f"replica-{index}.data").mkdir()
        known = members(1, CONFIG.places[0]) if index else members(2, *CONFIG.places)
        (data / EPOCH).write_bytes(LastEpoch(known, 1, place=place).content())
    (tmp_path / "cluster.toml").write_text(CONFIG.with_members(members(2, *CONFIG.places)).to_toml(), "utf-8")
    with pytest.raises(ClusterFailure, match="became members elsewhere"):
        LocalCluster(tmp_path).start()
