"""A normalization decodes only the containers that an edit has changed, and their records no more often than it must."""

from collections import Counter

import msgspec
import pytest

from stretto.core.state_machine import encode
from stretto.replication.messages import Configuration
from stretto.replication.rsm.schema import normalize
from stretto.services.edits.edited_containers import edited_containers
from stretto.services.normalization import Normalizer
from stretto.services.service import ServiceMachine
from stretto.services.values.mutable import MutableType
from support.edited_records import KINDS, edits_of, source_of, with_field

ROWS = 5
SOURCE = (
    source_of("dataclass")
    .replace("class Box(", "@dataclass\nclass Note:\n    text: str = ''\n    rate: float = 0\n\nclass Box(")
    .replace("# containers", "self.notes = Map[int, Note]()")
    .replace("self.rows[key] = row", "self.rows[key], self.notes[key] = row, Note()")
)


def description_of(machine):
    return machine.user_code.encoded_description(1)


def loaded(sources, source, edited):
    """A machine with the edited code that has loaded rows of the first; and the configuration that names the first."""
    old, new = (ServiceMachine(sources.load(each)) for each in (source, edited))
    for key in range(ROWS):
        old.execute(encode(("make", key)), 0, 0)
    new.restore(old.snapshot())
    return new, Configuration(version=1, max_sessions=1, max_result_bytes=1, description=description_of(old))


def encodings_in(monkeypatch, machine, configuration):
    """Normalize, and count how often a value of each container is encoded."""
    counts, restored = Counter(), MutableType.restored
    with monkeypatch.context() as patch:
        patch.setattr(MutableType, "restored", lambda self, value: counts.update([self._where]) or restored(self, value))
        normalize(machine, configuration)
    return counts


@pytest.mark.parametrize(
    ("field", "passes"),
    [('note: str = ""', 1), ("rate: float = 0", 2), ('note: str = ""\n    def __post_init__(self): pass', 2)],
    ids=["exact default", "converted default", "hook"],
)
def test_new_field_visits_only_the_containers_of_its_record(sources, monkeypatch, field, passes):
    machine, configuration = loaded(sources, SOURCE, with_field(SOURCE, field))
    assert encodings_in(monkeypatch, machine, configuration) == {"App.rows": passes * ROWS, "App.boxes": passes * ROWS, "App.first": passes}


def test_old_field_with_a_converted_default_costs_no_second_pass(sources, monkeypatch):
    source = with_field(SOURCE, "rate: float = 0")
    machine, configuration = loaded(sources, source, with_field(source, 'note: str = ""'))
    assert encodings_in(monkeypatch, machine, configuration)["App.rows"] == ROWS


@pytest.mark.parametrize("description", [b"", b"\xc1", None], ids=["none", "unreadable", "of the edited code"])
def test_all_containers_are_visited_unless_the_description_shows_an_edit(sources, monkeypatch, description):
    machine, configuration = loaded(sources, SOURCE, with_field(SOURCE, 'note: str = ""'))
    configuration = msgspec.structs.replace(configuration, description=description_of(machine) if description is None else description)
    assert encodings_in(monkeypatch, machine, configuration).keys() == {"App.rows", "App.boxes", "App.first", "App.notes"}


def test_container_is_not_edited_if_its_records_only_get_other_indices(sources):
    added = SOURCE.replace("self.notes =", "self.early = List[Note]()\n        self.alerts = List[Note]()\n        self.notes =")
    old, new = (description_of(ServiceMachine(sources.load(each))) for each in (SOURCE, added))
    assert edited_containers(old, new) == ["alerts", "early"]


FIELDS = {
    "enum": "shade: Color = Color.RED",
    "wrong type": "note: str = None",
    "out of bounds": "count: typing.Annotated[int, msgspec.Meta(ge=1)] = 0",
    "wrong literal": "kind: typing.Literal['a'] = 'b'",
}
UNFILLED = "import typing\n" + source_of("dataclass").replace("((Row(total=0, color=Color.RED),))", "(())")
EDITS = {("dataclass", name): with_field(UNFILLED, field) for name, field in FIELDS.items()}
EDITS |= {(kind, name): edited for kind in KINDS for name, edited in edits_of(kind).items() if "dataclass" in kind or "attrs" in kind}


@pytest.mark.sampled
@pytest.mark.parametrize(("kind", "edit"), EDITS)
def test_bytes_are_those_of_two_passes_over_all_containers(sources, monkeypatch, kind, edit):
    """Earlier releases normalize so, and may be in the same cluster."""
    (ours, configuration), (theirs, _) = (loaded(sources, source_of(kind), EDITS[kind, edit]) for _ in range(2))
    normalize(ours, configuration)
    fill = Normalizer._fill
    monkeypatch.setattr(Normalizer, "_fill", lambda self, value: fill(self, value) or True)
    theirs.normalize()
    assert ours.snapshot() == theirs.snapshot()
