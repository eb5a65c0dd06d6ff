"""The name of a code, and whether it may replace the active one."""

import pytest

from stretto.core.code_names import ACCEPT, Label, consent_of
from stretto.services.service import ServiceMachine

SHOP = """\
import dataclasses, os, stretto

@dataclasses.dataclass
class Order:
    item: str

class App(stretto.Service):
    def __init__(self) -> None:
        self.orders = stretto.Map[int, Order]()

    @stretto.operation
    def order(self, key: int) -> None: ...

    @stretto.query
    def count(self) -> int: ...
"""
WIDER = SHOP.replace("item: str", "item: str\n    note: str = ''")
UPGRADE = "    version = 2\n    def upgrade(self, old):\n        self.orders.clear()\n"
UPGRADED = SHOP + UPGRADE
WITH_SINCE = UPGRADED.replace("Order]()", "Order]()\n        self.index = stretto.SortedSet[int](since=2)")
WITH_PREVIOUS = SHOP.replace("class App", "class Old") + SHOP.replace("def count", "def size") + UPGRADE + "    previous = Old\n"


@pytest.fixture
def code_of(sources):
    return lambda source: ServiceMachine(sources.load(source)).user_code


def objection(old, new, *, durable=True):
    return new.objection_to(f"{old.checksum}+shop:1", old.encoded_description(1), durable=durable)


def test_the_checksum_covers_types_that_the_source_does_not_show(code_of, monkeypatch):
    source = SHOP.replace("item: str", "item: eval(os.environ.get('ITEM', 'str'))")
    first, second = code_of(source), code_of(source)
    assert first.checksum == second.checksum != code_of(source + "# a comment\n").checksum
    monkeypatch.setenv("ITEM", "bytes")
    other = code_of(source)
    assert other.fingerprint == first.fingerprint
    assert other.checksum != first.checksum


@pytest.mark.parametrize(
    ("label", "active", "own"),
    [
        (Label(), "", "X"),
        (Label(), "X+2", "X+2"),
        (Label(), "0000abcd+2", "X"),
        (Label(fixed="1"), "X+2", "X+1"),
        (Label(given="shop:1+b"), "X+2", "X+shop:1+b"),
        (Label(counted="2", replaces="X+1"), "X+1", "X+2"),
        (Label(counted="2", replaces="X+1"), "X+3", "X+3"),
    ],
)
def test_a_start_adopts_the_active_label_unless_it_has_one(label, active, own):
    assert "+".join(filter(None, ("X", label.under(active, "X")))) == own


def test_consent_covers_one_edit_and_not_a_later_way_back(code_of, monkeypatch):
    wider, shop, widest = code_of(WIDER), code_of(SHOP), code_of(WIDER.replace("note", "tag: int = 0\n    note"))
    consent = consent_of(wider.checksum, shop.checksum)
    assert objection(shop, wider) == ""
    assert "Order.note" in objection(wider, shop)
    assert objection(wider, shop).endswith(f"{ACCEPT}={consent}")
    monkeypatch.setenv(ACCEPT, consent)
    assert objection(wider, code_of(SHOP)) == ""
    assert "Order.tag" in objection(widest, code_of(SHOP))
    assert objection(wider, code_of(SHOP + "# another edit\n"))


def test_no_variable_accepts_a_finding_that_needs_a_correction(code_of, monkeypatch):
    shop, edited = code_of(SHOP), SHOP.replace("self.orders", "self.sales")
    monkeypatch.setenv(ACCEPT, consent_of(shop.checksum, code_of(edited).checksum))
    for variable in "STRETTO_ACCEPT_EDIT", "STRETTO_ACCEPT_LOSS":
        monkeypatch.setenv(variable, code_of(edited).fingerprint)
    assert "the container orders is gone" in (text := objection(shop, code_of(edited)))
    assert ACCEPT not in text


@pytest.mark.parametrize("description", [b"", b"\xc1", b"\x81\xa1\xff\x01", b"\x91" * 100_000], ids=len)
def test_an_unreadable_description_does_not_pass(code_of, description):
    code = code_of(SHOP)
    code.accepted = frozenset(["0000abcd"])
    assert "cannot read" in code.objection_to("0000abcd", description, durable=True)


@pytest.mark.parametrize(
    ("source", "version_on_disk", "in_memory"),
    [
        (SHOP.replace("None: ...", "None: return"), 1, ""),
        (SHOP + "    version = 2\n", 2, ""),
        (WIDER, 1, "the stored types of version 1 have changed"),
        (UPGRADED, 2, "the new methods would run before `upgrade`"),
        (WITH_SINCE, 2, ""),
        (WITH_PREVIOUS, 1, ""),
        (SHOP.replace("stretto.query", "stretto.query(until=2)") + "    version = 2\n", 2, ""),
    ],
    ids=["method", "version", "field", "upgrade", "since", "previous", "until"],
)
def test_only_a_switch_on_disk_may_convert(code_of, source, version_on_disk, in_memory):
    old, new = code_of(SHOP), code_of(source)
    assert (new.version_at_switch(1, durable=True), new.version_at_switch(1, durable=False)) == (version_on_disk, 1)
    assert objection(old, new) == ""
    assert in_memory in (text := objection(old, new, durable=False))
    assert bool(text) == bool(in_memory)
