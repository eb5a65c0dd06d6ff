"""What the judge concludes from the descriptions of the running code and of an edit."""

import pytest

from stretto.services.edits.judge import Harm, Needs, summaries, unmet_needs
from stretto.services.service import ServiceMachine
from support.random_edits import false_alarms, is_miss, trials

SHOP = """\
import dataclasses, decimal, enum, msgspec, stretto, uuid
from typing import *

class Kind(enum.Enum):
    TEA = "tea"
    RUM = "rum"

class Point(NamedTuple):
    x: int
    y: int

@dataclasses.dataclass
class Address:
    town: str

@dataclasses.dataclass
class Order:
    item: str
    address: Address
    parts: "list[Order]"
    value: int

@dataclasses.dataclass
class Filter:
    prefix: str

class SoldOut(stretto.ApplicationError): ...
class Reserved(SoldOut): ...
class Closed(stretto.ApplicationError): ...

class App(stretto.Service):
    errors = (SoldOut,)

    def __init__(self) -> None:
        self.orders = stretto.Map[int, Order]()
        self.kinds = stretto.Map[int, Kind]()
        self.points = stretto.Map[int, Point]()
        self.reminders = stretto.Timers[int](self._remind)
        self.expiries = stretto.Timers[int](self._expire)

    def _remind(self, key: int) -> None: ...
    def _expire(self, key: int) -> None: ...

    @stretto.guard
    def permits(self, method: str) -> bool:
        return method == "similar"

    @stretto.operation
    def save(self, key: int, order: Order) -> None: ...

    @stretto.operation
    def move(self, keys: list[int], to: Address | None) -> None: ...

    @stretto.operation
    def drop(self, matching: Filter) -> int: ...

    @stretto.query
    def similar(self, order: Order) -> list[str]: ...

    @stretto.query
    def home(self) -> Address: ...

    @stretto.query
    def state(self) -> Literal["open", "shut"]: ...
"""


@pytest.fixture
def judged(sources):
    """Returns the findings about an edit, which is given as pairs of an old text and a new one."""

    def judged(*texts, source=SHOP, active=1):
        old = ServiceMachine(sources.load(source)).user_code.describe(active)
        for before, after in zip(texts[::2], texts[1::2], strict=True):
            assert before in source
            source = source.replace(before, after)
        return ServiceMachine(sources.load(source)).user_code.judge_edit(old, upgrades=True)

    return judged


def harms(findings):
    return {each.harm for each in findings}


NEXT_VERSION = "    errors =", "    version = 2\n    errors ="
STRUCT = "@dataclasses.dataclass\nclass Order:", "class Order(msgspec.Struct):"


@pytest.mark.sampled
@pytest.mark.parametrize(
    "edit",
    [
        (),
        ("matching: Filter)", "matching: Filter, limit: int = 9, note: str = None)"),
        ("    @stretto.guard", "    @stretto.operation\n    def again(self, order: Order) -> int: ...\n    @stretto.guard"),
        ("operation\n    def drop", "query\n    def drop"),
        ("(SoldOut,)", "(SoldOut, Closed)"),
        ("permits", "allows"),
        ("_remind", "_notify"),
        ("Address", "Place"),
        ("Map[int, Order]", "SortedMap[int, Order]"),
        ('RUM = "rum"', 'RUM = "rum"\n    GIN = "gin"'),
        ('RUM = "rum"', 'SPIRIT = "rum"\n    RUM = "rum"'),
        ('["open", "shut"]', '["open"]'),
        (*STRUCT, "value: int", "price: int = msgspec.field(name='value')"),
    ],
)
def test_a_harmless_edit_has_no_finding(judged, edit):
    assert judged(*edit) == []


def test_text_may_become_a_secret_but_not_the_reverse(judged):
    plain = SHOP.replace("uuid\n", "uuid, pydantic\n")
    edit = "town: str", "town: pydantic.SecretStr"
    assert judged(*edit, source=plain) == []
    assert Harm.LOST in harms(judged(*reversed(edit), source=plain.replace(*edit)))


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("edit", "harm", "text"),
    [
        (("    item: str\n", ""), Harm.LOST, "Order.item is gone"),
        (("town: str", "city: str = ''"), Harm.LOST, "Address.town is gone"),
        (("value: int", "value: float"), Harm.LOST, "Order.value: int becomes float"),
        (("RUM =", "GIN ="), Harm.LOST, "Kind.GIN takes the place of RUM"),
        (('"tea"\n    RUM = "rum"', '"rum"\n    RUM = "tea"'), Harm.LOST, "Kind.RUM takes the place of TEA"),
        (("x: int\n    y: int", "y: int\n    x: int"), Harm.LOST, "Point.y takes the place of x"),
        (("Map[int, Kind]", "Map[str, Kind]"), Harm.LOST, "kinds: int becomes str"),
        (("Map[int, Kind]", "List[Kind]"), Harm.LOST, "kinds: Map becomes List"),
        (("(self._expire)", "(self._remind)"), Harm.LOST, "the timers of expiries call _remind instead of _expire"),
        (("    errors =", "    ordered_dicts = True\n    errors ="), Harm.LOST, "ordered_dicts changes without `previous`"),
        (("    item: str\n", "", *NEXT_VERSION), Harm.LOST_EARLY, "Order.item is gone"),
        (("value: int", "value: int\n    note: str"), Harm.UNREADABLE, "Order.note is new, and has no default"),
        (('    RUM = "rum"\n', ""), Harm.UNREADABLE, "Kind: the value 'rum' is gone"),
        (("value: int", "value: int\n    def __post_init__(self): assert self.item"), Harm.UNREADABLE, "Order has another __post_init__"),
        (("        self.kinds = stretto.Map[int, Kind]()\n", ""), Harm.NO_CONTAINER, "the container kinds is gone"),
        (("x: int\n    y: int", "x: int\n    y: int\n    z: int = None"), Harm.BAD_DEFAULT, "Point.z is new, and its default does not fit"),
        (("value: int", "value: int\n    z: Annotated[int, msgspec.Meta(ge=1)] = 0"), Harm.BAD_DEFAULT, "its default does not fit"),
        (("prefix: str", "prefix: str\n    id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)"), Harm.BAD_DEFAULT, "Filter.id"),
        (("    @stretto.guard\n", ""), Harm.UNGUARDED, "the guard permits is gone"),
        (("permits", "allows", '== "similar"', '!= "drop"'), Harm.UNGUARDED, "the guard permits is gone"),
        (("query\n    def home", "operation\n    def home"), Harm.WRITES, "the query home becomes an operation"),
        (("def drop", "def remove"), Harm.BROKEN, "the method drop is gone"),
        (("def drop", "def remove", *NEXT_VERSION), Harm.BROKEN, "the method drop is gone"),
        (("operation\n    def drop", "operation(until=2)\n    def drop", *NEXT_VERSION), Harm.BROKEN, "the method drop is gone"),
        (("key: int, order: Order", "order: Order, key: int"), Harm.BROKEN, "save.order takes the place of key"),
        (("keys: list[int]", "keys: list[str]"), Harm.BROKEN, "move.keys: int becomes str"),
        (("matching: Filter", "matching: Filter, limit: int"), Harm.BROKEN, "drop.limit is new, and has no default"),
        (("prefix: str", "pass"), Harm.BROKEN, "Filter.prefix is gone"),
        (("prefix: str", "start: str = ''", *NEXT_VERSION), Harm.BROKEN, "Filter.prefix is gone"),
        (("Filter) -> int", "Filter) -> int | None"), Harm.BROKEN, "the result: None is new"),
        (('"shut"]', '"closed"]'), Harm.BROKEN, "the result: the value 'closed' is new"),
        (("(SoldOut,)", "()"), Harm.BROKEN, "SoldOut is gone from `errors`"),
        (("(SoldOut,)", "(SoldOut, Reserved)"), Harm.BROKEN, "`except SoldOut` would miss it"),
        (("town: str", "town: str\n    zip: str = ''"), Harm.RESET, "Address.zip is new"),
    ],
)
def test_a_harmful_edit_is_refused_without_any_data(judged, edit, harm, text):
    findings = judged(*edit)
    assert text in dict(summaries(findings))[harm]
    assert harm.needs in unmet_needs(findings)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("edit", "harm"),
    [
        (("value: int", "value: int\n    note: str = ''"), Harm.FILLED),  # no method returns an order
        (("prefix: str", "prefix: str\n    limit: int = 9"), Harm.FILLED),
        (("prefix: str", "pass", *NEXT_VERSION), Harm.IGNORED),
        (('"shut"]', '"shut", "busy"]'), Harm.UNKNOWN),
        (("        self.kinds =", "        self.index = stretto.SortedSet[int]()\n        self.kinds ="), Harm.EMPTY),
    ],
)
def test_an_edit_that_the_user_cannot_avoid_gets_a_note(judged, edit, harm):
    findings = judged(*edit)
    assert (harms(findings), unmet_needs(findings)) == ({harm}, set())


def test_all_findings_are_named_and_each_consent_covers_only_its_own(judged):
    findings = judged("    item: str\n", "", "    value: int\n", "", "def drop", "def remove")
    assert dict(summaries(findings))[Harm.LOST].endswith("Order.item is gone (in orders); Order.value is gone (in orders)")
    assert unmet_needs(findings, [Needs.CONSENT_TO_LOSS]) == {Needs.CONSENT_TO_BREAK}
    assert unmet_needs(findings, [Needs.CONSENT_TO_BREAK]) == {Needs.CONSENT_TO_LOSS}


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("narrow", "wide"),
    [
        ("int", "decimal.Decimal"),
        ("int", "int | None"),
        ("int", "Any"),
        ("frozendict[str, int]", "Any"),
        ("Kind", "str"),
        ("Literal['a']", "Literal['a', 'b']"),
        ("tuple[int, int]", "list[int]"),
        ("dict[str, int]", "dict[str, int | None]"),
        ("frozendict[str, int]", "frozendict[str, int | None]"),
        ("Annotated[int, msgspec.Meta(le=5)]", "Annotated[int, msgspec.Meta(le=9)]"),
        ("Annotated[str, msgspec.Meta(pattern='a')]", "str"),
    ],
)
def test_a_stored_type_may_widen_but_not_narrow(judged, narrow, wide):
    narrow, wide = f"value: {narrow}", f"value: {wide}"
    assert judged(narrow, wide, source=SHOP.replace("value: int", narrow)) == []
    assert Needs.CONSENT_TO_LOSS in unmet_needs(judged(wide, narrow, source=SHOP.replace("value: int", wide)))


@pytest.mark.parametrize(
    ("edit", "expected"), [(("ALL = 3", "GIN = 4; ALL = 7"), set()), (("RARE = 48", "COMMON = 48"), {Harm.LOST})], ids=["combined", "own"]
)
def test_a_member_of_a_flag_counts_only_if_it_has_bits_of_its_own(judged, edit, expected):
    source = SHOP.replace('(enum.Enum):\n    TEA = "tea"\n    RUM = "rum"', "(enum.Flag): TEA = 1; RUM = 2; ALL = 3; RARE = 48")
    assert harms(judged(*edit, source=source)) == expected


def test_a_container_with_until_stays_at_the_active_version(judged):
    assert judged("Kind]()", "Kind](until=2)", *NEXT_VERSION) == []


@pytest.mark.parametrize(
    ("edit", "expected"),
    [(("LONGEST = 20", "LONGEST = 9"), {Harm.UNREADABLE}), (("<=", "<"), {Harm.UNREADABLE}), (("(text):", "(text):  # as before"), set())],
)
def test_a_check_of_a_stored_record_includes_its_functions_and_constants(judged, edit, expected):
    source = SHOP.replace(
        "    y: int", "    y: int\n@dataclasses.dataclass\nclass Name:\n    text: str\n    def __post_init__(self): check(self.text)"
    )
    source = source.replace("Map[int, Point]", "Map[int, Name]") + "LONGEST = 20\ndef check(text):\n    assert len(text) <= LONGEST\n"
    assert harms(judged(*edit, source=source)) == expected


CHECKED = """
import attrs, functools
def small(record, attribute, value): assert value <= 9
def most(limit):
    def check(record, attribute, value): assert value <= limit
    return check
def capped(value, limit=None): return min(value, 9)
def listed(record, attribute, value): assert value in SIZES
SIZES = {8, 9}
@attrs.define
class Point:
    x: int = attrs.field(HOOK)
"""


@pytest.mark.parametrize(
    "hook",
    [
        "validator=[attrs.validators.instance_of(int), small]",
        "validator=attrs.validators.optional(small)",
        "validator=attrs.validators.in_({8, 9})",
        "validator=most(9)",
        "validator=listed",
        "converter=attrs.Converter(capped)",
        "converter=[int, capped]",
        "converter=functools.partial(capped, limit=1)",
    ],
)
def test_a_check_of_attrs_includes_the_functions_and_values_within_it(judged, hook):
    source = SHOP + CHECKED.replace("HOOK", hook)
    assert judged(source=source) == []
    assert harms(judged("9", "3", source=source)) == {Harm.UNREADABLE}


def test_a_positional_struct_may_rename_a_field_that_keeps_its_stored_name(judged):
    source = SHOP.replace("Point(NamedTuple)", "Point(msgspec.Struct, array_like=True)")
    assert judged(" y: int", " up: int = msgspec.field(name='y')", source=source) == []
    assert harms(judged(" y: int", " up: int", source=source)) == {Harm.LOST}
    assert harms(judged(" x: int\n    y: int", " y: int = msgspec.field(name='x')\n    z: int = 0", source=source)) == {Harm.LOST}


def upgrade(version, *lines):
    return f"    version = {version}\n    def upgrade(self, old):\n" + "".join(f"        {line}\n" for line in lines or ["pass"])


LOOP = "for order in self.orders.values():"


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("before", "version", "lines", "expected"),
    [
        (["first(self)"], 2, ["first(self)  # as before"], None),
        (["first(self)"], 2, [], None),
        (["first(self)"], 2, ["if old < 2: first(self)"], None),
        (["first(self)"], 2, ["first(self)", "second(self)"], Harm.SKIPPED),
        (["first(self)"], 2, ["first(self, 1)"], Harm.SKIPPED),
        ([], 2, ["first(self)"], Harm.SKIPPED),
        ([], 3, ["first(self)"], None),
        (["first(self)"], 3, ["first(self)"], Harm.REPEATED),
        (["first(self)"], 3, ["first(self, 1)"], Harm.REPEATED),
        (["first(self)"], 3, ["if self.version >= 2: first(self, 1)"], Harm.REPEATED),
        (["first(self)"], 3, ["if old < 3: first(self); second(self)"], Harm.REPEATED),
        (["first(self)"], 3, ["old = 3", "if old < 2: first(self)"], Harm.REPEATED),
        (["first(self)"], 3, ["if old < 2 or self.kinds: first(self)"], Harm.REPEATED),
        (["first(self)"], 3, ["if old < 2: first(self); second(self)"], Harm.SKIPPED),
        (["first(self)"], 3, ["if old < 2: first(self)", "if old < 3: second(self); first(self)"], None),
        (["first(self)"], 3, ["if self.version == 3: second(self)"], None),
        (["first(self)"], 3, ["rate = 100", "if old < 3 and self.kinds: second(self, rate)"], None),
        (["first(self)"], 3, ["if old >= 2: return", "first(self)"], None),
        ([LOOP, "  first(order)"], 3, [LOOP, "  if old < 2: first(order)", "  if old < 3: second(order)"], None),
        ([LOOP, "  first(order)"], 3, [LOOP, "  first(order)", "  if old < 3: second(order)"], Harm.REPEATED),
        ([], 1, [], Harm.FALLS),
    ],
)
def test_each_statement_of_upgrade_runs_once(judged, before, version, lines, expected):
    findings = judged(upgrade(2, *before), upgrade(version, *lines), source=SHOP + upgrade(2, *before), active=2)
    assert harms(findings) == {expected} - {None}
    assert expected is None or unmet_needs(findings) == {Needs.CORRECTION}


def test_an_upgrade_of_version_1_has_not_run_yet(judged):
    assert judged("version = 1", "version = 2", source=SHOP + upgrade(1, "first(self)")) == []


def test_an_upgrade_without_a_version_would_never_run(judged):
    assert harms(judged("    errors =", upgrade(1, "first(self)") + "    errors =")) == {Harm.SKIPPED}


@pytest.mark.sampled
@pytest.mark.parametrize("call", ["super().upgrade(old)", "Base.upgrade(self, old)"])
@pytest.mark.parametrize(("step", "expected"), [("first(self)", {Harm.REPEATED}), ("if old < 2: first(self)", set())])
def test_the_statements_of_a_base_class_count(judged, call, step, expected):
    source = SHOP.replace("class App(", "class Base(") + upgrade(2, step) + "class App(Base):\n    pass\n"
    assert harms(judged("    pass\n", upgrade(3, call), source=source, active=2)) == expected


@pytest.mark.sampled
@pytest.mark.parametrize(("line", "expected"), [("first(self, old)", {Harm.REPEATED}), ("second(self, old)", set())])
def test_a_copied_class_takes_its_upgrade_along(judged, line, expected):
    def successor(version, line):
        return f"Old = App\nclass App(Old):\n    previous = Old\n{upgrade(version, line)}"

    source = SHOP + successor(2, "first(self, old)") + "# later\n"
    assert harms(judged("# later\n", successor(3, line), source=source, active=2)) == expected


def test_a_part_of_a_combined_base_class_upgrades_only_from_its_own_previous(judged):
    source = f"""{SHOP}
from stretto.batteries import Counters, Locks
class Part(App):
    previous = App
{upgrade(2, "first(self, old)")}
App = Old = stretto.combine(Part, Counters, Locks, version=2)
# later
"""
    without_locks = "class App(stretto.combine(Part, Counters, version=2)):\n    previous = Old\n" + upgrade(3, "super().upgrade(old)")
    assert harms(judged("# later\n", without_locks, source=source, active=2)) == {Harm.BROKEN}


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(50_000, 50_150), marks=pytest.mark.thorough),
        pytest.param(range(50_000, 52_000), marks=[pytest.mark.thorough, pytest.mark.release]),
    ],
    ids=["few", "many"],
)
def test_no_random_edit_passes_and_does_harm(seeds):
    found = trials(seeds)
    assert [each.report for each in found if is_miss(each)] == []
    assert false_alarms(found) <= 0.1
    assert {each.harm for each in found} == {"wrong", "fails", "none"}
