"""Whether edited code may replay calls that no stored write digest confirms."""

import pytest

from stretto import catalog
from stretto.replication.records import Outcome
from stretto.runtime.admin.member_status import SILENT, MemberStatus
from stretto.runtime.server import code_warnings
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import Stage
from support.edited_services import BOOKINGS, WITH_FEE, Sources

NORMAL, VIEW_CHANGE = (MemberStatus(status=status, in_service=True) for status in ("normal", "view change"))
RESUMING, LOST_STATE = (MemberStatus(status=status, in_service=False) for status in ("resuming", "lost state"))


@pytest.mark.parametrize(
    ("peers", "is_refused"),
    [([NORMAL, NORMAL], False), ([RESUMING, VIEW_CHANGE], False), ([RESUMING, SILENT], True), ([NORMAL, LOST_STATE], True)],
    ids=["they serve", "they wait for it", "one is down", "one has no data"],
)
def test_an_unchecked_edit_starts_only_beside_a_majority_with_data(tmp_path, monkeypatch, peers, is_refused):
    with Sources(tmp_path) as sources:
        editions = [sources.load(BOOKINGS)]
        stage = Stage(catalog.protocol("adaptive"), 3, lambda: ServiceMachine(editions[-1]), durable=True)
        stage.call(stage.client(), ServiceCodec(editions[0]).encode("charge", (1, 100)))
        stage.run(400_000_000)
        stage.crash(2)
        port = stage.ports[2]
        port.records = [record for record in port.records if not isinstance(record, Outcome) or record.fingerprint]
        editions.append(sources.load(WITH_FEE))
        stage.restart(2)
        monkeypatch.setattr(code_warnings, "status_or_silent", lambda config, index: peers[index])
        objection = code_warnings.objection_to_edit(stage.replicas[2], stage.config, 2)
    assert objection.startswith("edited code would replay calls of charge") if is_refused else not objection
