"""A mending may stand still at any step, while others change the store."""

from contextlib import suppress
from random import Random

import pytest
from test_mending import Groups

from local_groups import Client
from stretto.core.errors import StrettoError
from stretto.transactions.coordinator import Coordinator


@pytest.mark.parametrize("lost", [False, True])
@pytest.mark.parametrize("steps", range(5))
def test_it_takes_no_keys_back_from_a_group_that_was_added(steps, lost):
    groups = Groups()
    groups.take(groups.client().move("t", None, "second"))
    groups.write(a=1)
    mending = Client(groups, Coordinator(["first", "second"], ["m"], Random(0)).mend(lost=lost))
    for _ in range(steps):
        mending.act()
    groups.shift("a", "third")
    groups.write(a=2)
    with suppress(StrettoError):
        groups.finish(mending)
    assert groups.owners("a") == ["third"]
    groups.take(groups.client().mend())
    assert groups.read("a") == [2]
