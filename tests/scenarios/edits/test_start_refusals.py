"""The refusals of a start that need its replayed log."""

from types import SimpleNamespace

import pytest

from stretto.core.code_starts import may_set_aside, objection_to_start
from stretto.replication.edits.stored_code import stored_code_in
from stretto.runtime.admin.member_status import MemberStatus
from stretto.runtime.server.start_refusal import refusal_of_start
from support.applier_stage import NEW_FIELD, NEW_METHOD, OLD, Cluster

pytestmark = pytest.mark.thorough

PLENTY = 1 << 30
UPGRADE = NEW_METHOD + "    version = 2\n    def upgrade(self, old): self.payments[0] = Payment(100, '')\n"
"""It has no defect, for which a host would ask its peers."""
CORRECTED = UPGRADE.replace("100", "200")


def refusal(cluster, source, *, disk_bytes=PLENTY, memory_bytes=PLENTY):
    """Why a host refuses to start replica 1 with this source; empty if it does not."""
    records = [*cluster.ports[1].records]
    replica = cluster.start(1, source)
    code = replica.state.user_code
    assert not objection_to_start(code, stored_code_in(records, code), [], lambda peer: None, durable=True)
    host = SimpleNamespace(
        config=cluster.config,
        wire=cluster.ports[1],
        stop=cluster.ports[1].stop,
        disk=SimpleNamespace(max_final_bytes=lambda: disk_bytes),
        memory=SimpleNamespace(is_virtual=False),
    )
    return str(refusal_of_start(host, replica, lambda: memory_bytes) or "")


@pytest.mark.parametrize(
    ("source", "needs_disk", "needs_memory"),
    [(OLD, False, False), (NEW_METHOD, False, False), (NEW_FIELD, True, False), (UPGRADE, True, True)],
    ids=["active", "method", "field", "upgrade"],
)
def test_only_a_conversion_needs_disk_space_and_memory(sources, source, needs_disk, needs_memory):
    cluster = Cluster(sources)
    cluster.pay(1, size=10_000)
    assert not refusal(cluster, source)
    assert ("the disk has space for 1,000" in refusal(cluster, source, disk_bytes=1_000)) is needs_disk
    assert ("more memory" in refusal(cluster, source, memory_bytes=1_000)) is needs_memory


def test_the_conversion_of_other_code_is_a_refusal_from_which_the_active_code_recovers(sources):
    cluster = Cluster(sources)
    cluster.roll(UPGRADE, 1, 2)
    cluster.ports[1].compact = lambda records: None
    cluster.crash(0)
    cluster.run_until(lambda: not cluster.appliers())
    cluster.pay(1)
    converting = cluster.replicas[1].state.own_code
    assert f"code {converting} has converted the data" in refusal(cluster, CORRECTED)
    code = cluster.replicas[1].state.user_code
    assert may_set_aside(code, stored_code_in(cluster.ports[1].records, code), [MemberStatus(active_code=code.checksum)] * 2)
