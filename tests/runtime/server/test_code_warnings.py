"""Whether edited code may start from a log whose calls no stored write digest confirms."""

import pytest

from stretto import catalog
from stretto.replication.records import Outcome
from stretto.runtime.server import code_warnings
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import Stage
from support.edited_services import BOOKINGS, WITH_FEE
from support.old_logs import without_effects


@pytest.mark.parametrize(("has_effects", "consent", "is_refused"), [(True, "", False), (False, "EDIT", False), (False, "LOSS", True)])
def test_an_edit_is_refused_only_if_it_executes_calls_without_consent(sources, monkeypatch, has_effects, consent, is_refused):
    editions = [sources.load(BOOKINGS)]
    stage = Stage(catalog.protocol("adaptive"), 3, lambda: ServiceMachine(editions[-1]), durable=True)
    stage.call(stage.client(), ServiceCodec(editions[0]).encode("charge", (1, 100)))
    stage.run(400_000_000)
    stage.crash(2)
    records = [record for record in stage.ports[2].records if not isinstance(record, Outcome) or record.fingerprint]
    stage.ports[2].records = records if has_effects else without_effects(records)
    editions.append(sources.load(WITH_FEE))
    if consent:
        monkeypatch.setenv(f"STRETTO_ACCEPT_{consent}", ServiceMachine(editions[-1]).user_code.fingerprint)
    objection = code_warnings.objection_to_edit(stage.restart(2), stage.config)
    assert objection.startswith("edited code would execute calls of charge again") if is_refused else not objection
