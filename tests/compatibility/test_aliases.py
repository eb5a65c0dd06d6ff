"""Public names that were replaced keep working, without a warning."""

from unittest.mock import Mock

import pytest

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.batteries.locks import Locks, hold
from stretto.cli.main import run
from stretto.core import node
from stretto.replication.part import ViewRequest, Wish
from stretto.replication.rsm.state import ReplicatedState
from stretto.transactions import AsyncStore, Store

pytestmark = pytest.mark.filterwarnings("error::DeprecationWarning")


def test_late_is_an_alias_of_stale():
    with stretto.connect(KeyValueStore) as cluster:
        reply = cluster.late().call(KeyValueStore.get, b"key")
        assert reply == cluster.stale().call(KeyValueStore.get, b"key")
    assert type(reply) is stretto.Stale is stretto.Late
    assert stretto.AsyncCluster.late is stretto.AsyncCluster.stale


def test_places_is_an_alias_of_permits():
    with (
        stretto.connect(Locks) as cluster,
        hold(cluster, "printer", timeout=0, permits=2),
        hold(cluster, "printer", timeout=0, places=2),
    ):
        assert len(cluster.call(Locks.lock_holders, "printer")) == 2


def test_mend_is_an_alias_of_repair(capsys):
    assert (Store.mend, AsyncStore.mend) == (Store.repair, AsyncStore.repair)
    assert run(["store", "mend", "north"]) == 2
    assert "NAME=FILE" in capsys.readouterr().err


@pytest.mark.parametrize("option", ["--degrade", "--weather"])
def test_weather_is_an_alias_of_degrade(option, capsys):
    assert run(["simulate", option, "hail"]) == 2
    assert "'hail'" in capsys.readouterr().err


def test_follower_is_an_alias_of_membership_listener():
    assert node.Follower is node.MembershipListener


def test_former_names_of_the_replication_core_are_aliases():
    state = ReplicatedState(Mock(spec=["snapshot"]), 10, 100)
    state.begin_life(life=b"cluster")
    assert state.life == state.cluster_id == state.log.hash_at(0) == b"cluster"
    assert (state.take_news, Wish) == (state.take_batch, ViewRequest)
