"""An `__init__` or `upgrade` that does not run is named."""

import pytest

import stretto
from stretto.batteries import Counters, Locks, Queues, RateLimits, Records
from stretto.testing import local

pytestmark = pytest.mark.filterwarnings("error")


def with_second_base(base):
    return type("Chat", (Locks, base), {"errors": (*Locks.errors, *base.errors)})


@pytest.mark.parametrize("base", [Counters, Queues, RateLimits, Records])
def test_base_without_its_init_is_named_once(caplog, base):
    local(stretto.combine(Locks, base))
    local(chat := with_second_base(base))
    local(chat)
    assert caplog.messages == [f"{base.__name__}.__init__ has not run; call {base.__name__}.__init__(self) in Chat.__init__"]


def test_call_that_lacks_the_state_of_a_base_names_the_cause():
    with pytest.raises(stretto.OperationFailed, match=r"'buckets'.*RateLimits.__init__ has not run"):
        local(with_second_base(RateLimits)).take_tokens("ada", 5, 1_000)


@pytest.mark.parametrize("is_combined", [False, True])
@pytest.mark.parametrize(
    ("version", "upgrade", "is_named"),
    [(1, lambda self, old: None, True), (2, lambda self, old: None, False), (1, lambda self, seat: None, False)],
)
def test_upgrade_of_version_1_is_named(caplog, is_combined, version, upgrade, is_named):
    shop = type("Shop", (Counters,), {"version": version, "upgrade": upgrade})
    local(stretto.combine(shop, Locks) if is_combined else shop)
    assert ("Shop.upgrade has not run" in caplog.text) == is_named
