"""Clusters that have the same keys do not pass for each other."""

import msgspec
import pytest

from stretto.core.errors import ClusterUnavailable
from stretto.runtime.admin import metrics
from stretto.security.keys import new_keyring, write_keys
from support.hosting import local_config


def test_the_metrics_of_a_cluster_with_another_name_are_refused(processes, tmp_path):
    """Clients would follow the members that they name."""
    write_keys(tmp_path / "ring", new_keyring())
    trial = msgspec.structs.replace(local_config(1), name="trial", keys=str(tmp_path / "ring"))
    processes(trial)
    assert metrics.fetch_metrics(trial, 0, 30)["in_service"]
    with pytest.raises(ClusterUnavailable, match="another configuration"):
        metrics.fetch_metrics(msgspec.structs.replace(trial, name="orders"), 0, 30)
