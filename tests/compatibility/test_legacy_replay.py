"""A call that failed before release 0.2 stays failed when its log is replayed, although the same call succeeds now."""

import pytest
from old_payments import Payments

from stretto import OperationFailed, catalog
from stretto.replication.records import Outcome
from stretto.services.service import ServiceCodec, ServiceMachine
from stretto.testing.stage import Stage

MS = 1_000_000
CODEC = ServiceCodec(Payments)


class Cluster(Stage):
    """Replicas with disks, which follow the legacy rules until they restart."""

    def __init__(self, protocol="adaptive"):
        n = 1 if protocol == "unreplicated" else 3
        first = (ServiceMachine(Payments).with_legacy_rules() for _ in range(n))
        super().__init__(catalog.protocol(protocol), n, lambda: next(first, None) or ServiceMachine(Payments), durable=True)
        self.caller = self.client()

    def pay(self, amount, with_receipt=False, duration_ns=100 * MS):
        handle = self.call(self.caller, CODEC.encode("pay", (amount, with_receipt)))
        self.settle()
        self.run(duration_ns)
        return CODEC.decode("pay", self.results[handle])

    def fail_and_retry(self):
        with pytest.raises(OperationFailed):
            self.pay(100, with_receipt=True)
        assert self.pay(100) == 100

    def restart_all(self):
        for index in self.nodes.keys() & range(self.config.n):
            self.crash(index)
        self.lose()
        for index in range(self.config.n):
            self.restart(index)
        self.run(1_000 * MS)

    def stop_reasons(self):
        return {self.ports[index].stopped for index in range(self.config.n)} - {None}


@pytest.mark.thorough
@pytest.mark.parametrize("protocol", ["adaptive", "speculative", "multipaxos", "fastpaxos", "nopaxos", "unreplicated"])
def test_log_with_calls_of_both_rules_survives_further_crashes(protocol):
    cluster = Cluster(protocol)
    cluster.fail_and_retry()
    for total in (101, 102):
        cluster.restart_all()
        assert not cluster.stop_reasons()
        assert cluster.pay(1, with_receipt=True) == total


def test_replica_that_missed_the_failed_call_does_not_execute_it():
    cluster = Cluster()
    cluster.crash(2)
    cluster.fail_and_retry()
    cluster.restart_all()
    assert cluster.pay(1) == 101
    assert len({replica.state.machine.snapshot() for replica in cluster.replicas}) == 1
    assert not cluster.stop_reasons()


def test_acknowledged_call_that_was_not_committed_is_kept():
    cluster = Cluster()
    cluster.fail_and_retry()
    assert cluster.pay(10, duration_ns=0) == 110
    assert all(replica.state.committed < replica.state.log.last for replica in cluster.replicas)
    cluster.restart_all()
    assert cluster.pay(1) == 111


def test_log_that_fits_neither_rule_is_refused():
    cluster = Cluster("unreplicated")
    cluster.fail_and_retry()
    cluster.ports[0].records.append(Outcome(1))
    cluster.restart_all()
    (reason,) = cluster.stop_reasons()
    assert "the log gives other results than it gave before" in reason
