"""Time, slow calls and unexpected exceptions by method."""

import json
from types import SimpleNamespace

import pytest

import stretto
from stretto.dashboard.history import History, Latencies
from stretto.dashboard.server import data
from stretto.runtime.admin.prometheus import Exposition
from stretto.runtime.admin.status import ask_members
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from stretto.runtime.server import method_sampler
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from support.slow_services import Slow
from support.waiting import wait_for

INTERVAL_S = 0.02


class Shop(stretto.Service):
    @stretto.operation
    def report(self, samples: int, wall_s: float, cpu_s: float) -> None:
        for _ in range(samples):
            self.sample_after(wall_s, cpu_s)

    @stretto.operation
    def refund(self, is_expected: bool) -> None:
        raise stretto.ApplicationError if is_expected else KeyError

    @stretto.query
    def time(self) -> int:
        return self.now_ns


class Replica:
    """A machine and its sampler, with clocks that only `sample_after` moves."""

    def __init__(self, monkeypatch, is_batched):
        self.machine, self.is_batched, self.reports = ServiceMachine(Shop), is_batched, []
        self.wall_s = self.cpu_s = 0
        monkeypatch.setattr(method_sampler, "monotonic", lambda: self.wall_s)
        monkeypatch.setattr(method_sampler, "process_time", lambda: self.cpu_s)
        monkeypatch.setattr(Shop, "sample_after", self.sample_after, raising=False)
        host = SimpleNamespace(node=SimpleNamespace(state=self))
        self.sampler = method_sampler.MethodSampler(host, INTERVAL_S, lambda event, details: self.reports.append(details))

    def sample_after(self, wall_s, cpu_s=0):
        self.wall_s += wall_s
        self.cpu_s += cpu_s
        self.sampler.sample()

    def call(self, method, *arguments, times=1):
        operations = [ServiceCodec(Shop).encode(method, arguments)] * times
        if self.is_batched:
            self.machine.execute_all(operations, 1, 0, [], [], None)
        else:
            for operation in operations:
                self.machine.execute(operation, 1, 0)
        self.sample_after(INTERVAL_S)
        return self.machine.method_stats[method]


@pytest.fixture(params=["alone", "batched"])
def replica(request, monkeypatch):
    return Replica(monkeypatch, request.param == "batched")


@pytest.mark.parametrize(
    ("arguments", "seconds", "slow_calls"),
    [((15, INTERVAL_S, 0), 3, 10), ((1, 0.3, 0.3), 3, 10), ((1, INTERVAL_S, 0), 0.2, 0), ((1, 5, 0), 0.2, 0)],
    ids=["slow", "slow in C code", "short", "the process stood still"],
)
def test_time_of_ten_calls(replica, arguments, seconds, slow_calls):
    assert replica.call("report", *arguments, times=10) == {"seconds": pytest.approx(seconds), "slow_calls": slow_calls, "exceptions": 0}


def test_slow_calls_are_logged_every_ten_seconds(replica):
    replica.call("report", 1, 3, 3, times=7)
    assert replica.reports == [{"method": "report", "about_s": 3, "times": times} for times in (1, 5)]


def test_only_unexpected_exceptions_count(replica):
    replica.call("refund", True)
    assert replica.call("refund", False, times=2) == {"seconds": 0, "slow_calls": 0, "exceptions": 2}
    assert replica.machine.query(ServiceCodec(Shop).encode("time")) is None  # it goes through the log instead
    assert replica.machine.method_stats["time"]["exceptions"] == 0


@pytest.mark.processes
def test_log_metrics_and_dashboard_name_a_slow_and_failing_method(clusters, tmp_path):
    clusters.append(cluster := LocalCluster.create(tmp_path, loopback_config(1, "adaptive", "support.slow_services:Slow")))
    cluster.start()
    with stretto.connect(cluster.file, request_timeout_ms=60_000) as client:
        with pytest.raises(stretto.OperationFailed):
            client.call(Slow.wait, -1)
        wait_for(lambda: client.call(Slow.wait, 400) == 0 and "slow call" in cluster.logs[0].read_text(), "the log has a slow call")
    history, members = History(cluster.config), ask_members(cluster.config, 60)
    history.add(1, cluster.config, members, Latencies())
    assert 'stretto_method_exceptions_total{method="wait"} 1\n' in Exposition().text(members[0]["metrics"])
    assert {name: all(stats.values()) for name, stats in json.loads(data(history, 0))["methods"].items()} == {"wait": True}
