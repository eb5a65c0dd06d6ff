"""A repair may stand still at any step, while others change the store."""

from contextlib import suppress
from itertools import count
from random import Random

import pytest

from stretto.core.errors import SessionExpired, StrettoError
from stretto.transactions import GroupUnavailable
from stretto.transactions.coordinator import Coordinator
from support.local_groups import Client
from support.repairable_groups import Groups, run_until


@pytest.mark.parametrize("lost", [False, True])
@pytest.mark.parametrize("steps", range(5))
def test_repair_takes_no_keys_back_from_an_added_group(steps, lost):
    groups = Groups()
    groups.take(groups.client().move("t", None, "second"))
    groups.write(a=1)
    repairer = Client(groups, Coordinator(["first", "second"], ["m"], Random(0)).repair(lost=lost))
    for _ in range(steps):
        repairer.act()
    groups.shift("a", "third")
    groups.write(a=2)
    with suppress(StrettoError):
        groups.finish(repairer)
    assert groups.owners("a") == ["third"]
    groups.take(groups.client().repair())
    assert groups.read("a") == [2]


def test_repair_reports_the_reverted_range_whenever_its_session_expires():
    for expiring in count():
        groups = Groups()
        groups.lose("second", groups.backup("second"))
        calls = count(-expiring)

        def perform(ask, calls=calls, usual=groups.perform):
            return usual(ask) if next(calls) else SessionExpired("dropped")

        groups.perform = perform
        try:
            report = "; ".join(map(str, groups.repair().ranges))
        except GroupUnavailable as error:
            report = str(error)
        assert "in second, as of its backup" in report
        if next(calls) <= 0:
            break


def test_a_transaction_that_its_client_finishes_between_two_freezes_is_not_counted_as_given_up():
    groups = Groups()
    writing, replies = groups.writing(a=2, t=2, u=2), None  # the third group decides
    while (step := writing.send(replies))[0].method.__name__ != "finish_transaction":
        replies = [groups.perform(ask) for ask in step]
    results = []

    def repair():
        results.append((yield from groups.client().repair()))

    repairer = Client(groups, repair())
    run_until(repairer, "freeze_items")
    repairer.act()
    groups.take(writing, replies=[groups.perform(ask) for ask in step])
    groups.finish(repairer)
    assert (results[0].given_up, groups.read("a", "t")) == (0, [2, 2])
