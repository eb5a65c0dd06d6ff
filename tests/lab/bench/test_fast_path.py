"""The fast-path share of running clusters."""

from types import SimpleNamespace

from stretto.lab.bench import fast_path
from stretto.lab.bench.fast_path import count_requests, share_of


def cluster(*replies):
    return SimpleNamespace(n=len(replies), replies=replies)


def adaptive(last_position, delayed_requests):
    return {"last_position": last_position, "delayed_requests": delayed_requests}


def test_the_share_of_an_interval_covers_all_clusters_and_leaders(monkeypatch):
    monkeypatch.setattr(fast_path, "metrics_or_none", lambda config, index: config.replies[index])
    before = count_requests(cluster(adaptive(10, 10), adaptive(10, 0), None), cluster(adaptive(0, 0)))
    after = count_requests(cluster(adaptive(19, 12), adaptive(20, 3), None), cluster(adaptive(10, 0)))
    assert share_of(after - before) == 0.75
    assert share_of(count_requests(cluster({"last_position": 5}))) is None
