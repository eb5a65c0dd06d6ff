"""The refusal of a replica whose log gives other results."""

from types import SimpleNamespace

from stretto.core.state_machine import encode
from stretto.replication.edits.replay_check import ReplayCheck
from stretto.replication.records import Outcome


def test_the_refusal_names_every_method_that_may_have_differed():
    entry = SimpleNamespace(operations=[encode([name]) for name in "gfedcbaa"])
    log = SimpleNamespace(start=0, entries=lambda first, last: [entry])
    check = ReplayCheck(SimpleNamespace(committed=1, log=log, outcome_at=lambda position: 7))
    check.compare(Outcome(8))
    assert "(calls of a, b, c, d, e, f, g)" in check.objection
