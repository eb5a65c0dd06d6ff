"""Clusters that have the same keys do not pass for each other."""

import msgspec
import pytest

from hosting import local_config
from stretto.core.errors import ClusterUnavailable
from stretto.core.framing import Refused
from stretto.core.membership import Membership
from stretto.runtime import metrics
from stretto.security.keys import new_ring, write_keys


def test_the_metrics_of_a_cluster_with_another_name_are_refused(processes, tmp_path):
    """Clients would follow the members that they name."""
    write_keys(tmp_path / "ring", new_ring())
    trial = msgspec.structs.replace(local_config(1), name="trial", keys=str(tmp_path / "ring"))
    processes(trial)
    assert metrics.fetch_metrics(trial, 0, 30)["in_service"]
    with pytest.raises(ClusterUnavailable, match="another configuration"):
        metrics.fetch_metrics(msgspec.structs.replace(trial, name="orders"), 0, 30)


def test_an_earlier_release_is_known_by_the_members_that_it_names():
    config = local_config(1)
    told = {"membership": msgspec.to_builtins(Membership(1, config.digest(), b"life", config.places, (1,), 0, 9, b""))}
    metrics._check_cluster(config, told)
    with pytest.raises(Refused):
        metrics._check_cluster(msgspec.structs.replace(config, name="orders"), told)
