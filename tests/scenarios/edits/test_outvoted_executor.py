"""A correction rolls out while one replica has outvoted data. Without a disk, that replica stays, and may be the last executor."""

import pytest

from support.rolling_stage import EDITED, OLD, PAST_GONE_MS, SETTLED_MS, RollingStage

pytestmark = pytest.mark.thorough

FAULTY = OLD.replace('"x" * size', "self._host").replace("    version = 1\n", '    version = 1\n    _host = "same"\n')


def with_outvoted_leader(sources):
    stage = RollingStage(sources, durable=False, editions=[FAULTY] * 3)
    type(stage.replicas[0].state.machine.service)._host = "other"
    assert stage.pay()
    stage.wait(3 * SETTLED_MS)
    assert [replica.writes.withholds_state() for replica in stage.replicas] == [True, False, False]
    return stage


def texts_at(stage, index):
    return [stage.replicas[index].state.machine.service.payments[key].text for key in stage.fees]


def test_outvoted_executor_is_passed_over(sources):
    stage = with_outvoted_leader(sources)
    stage.roll(EDITED, 2)
    assert stage.pay() == 1
    stage.roll(EDITED, 1)
    assert stage.pay() == 2
    assert texts_at(stage, 1) == texts_at(stage, 2) == ["same", "same", "same", ""]


@pytest.mark.parametrize("end", [RollingStage.exit, RollingStage.crash], ids=["exit", "silence"])
def test_applier_gets_an_answered_call_that_only_an_outvoted_executor_has(sources, end):
    stage = with_outvoted_leader(sources)
    stage.roll(EDITED, 2)
    stage.isolate(2)
    assert stage.pay() == 1
    stage.wait(SETTLED_MS)
    end(stage, 1)
    stage.heal()
    stage.start(EDITED, 1)
    stage.wait(PAST_GONE_MS)
    assert stage.pay(within_ms=2_000) == 2
    assert len(texts_at(stage, 1)) == len(texts_at(stage, 2)) == 4
