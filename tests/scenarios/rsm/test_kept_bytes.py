"""A start, a transfer and a restore keep the bytes of stored values only if they would encode them alike."""

from dataclasses import replace

import msgspec
import pytest

from stretto import catalog
from stretto.core.cluster_version import CLUSTER_VERSION, Since
from stretto.core.config import Limits
from stretto.replication.messages import StoredChunk
from stretto.replication.rsm.checkpoint import Assembly, without_sessions
from stretto.replication.rsm.state import ReplicatedState
from stretto.services.codec import ServiceCodec
from stretto.services.edits import encodings
from stretto.services.service import ServiceMachine
from stretto.services.values.mutable import MutableType
from stretto.testing import Stage

SETTLED_NS = 100_000_000

SOURCE = """
import dataclasses, enum, ipaddress, typing
import msgspec
from stretto import List, Map, Service, SortedMap, operation, query

class Kind(enum.Enum):
    TEA = "tea"

class Order(msgspec.Struct, omit_defaults=True, array_like=False, tag=None):
    kind: Kind
    cart: dict[str, int]
    count: int = 1

@dataclasses.dataclass
class Note:
    text: str

class App(Service):
    ordered_dicts = True

    def __init__(self) -> None:
        self.orders = SortedMap[int, Order]()
        self.notes = List[Note]()

    @operation
    def place(self) -> None:
        self.orders[0] = Order(Kind.TEA, {"tea": 1, "rum": 2})
        self.orders[1] = Order(Kind.TEA, {}, 2)
        self.notes.append(Note("hot"))

    @query
    def read(self) -> int:
        return len(self.orders.values()) + len(self.notes[0].text)
"""


class Cluster(Stage):
    def __init__(self, service, n=1, cluster_version=CLUSTER_VERSION):
        self.service, self.cluster_version = service, cluster_version
        super().__init__(catalog.protocol("adaptive"), n, lambda: ServiceMachine(self.service), durable=True)
        self.run(SETTLED_NS)
        self.call(self.client(), ServiceCodec(service).encode("place", ()))
        self.run(SETTLED_NS)

    def _begin(self, index, start):
        return super()._begin(index, replace(start, cluster_version=self.cluster_version))

    def stop(self, index=0):
        self.crash(index)
        self.ports[index].records = list(self.replicas[index].final_records())


@pytest.fixture
def encoded(monkeypatch):
    """The values that loads have encoded again."""
    values, restored = [], MutableType.restored
    monkeypatch.setattr(MutableType, "restored", lambda self, value: values.append(value) or restored(self, value))
    return values


def kinds(values):
    return {type(value).__name__ for value in values}


def checksums(sources, source):
    return msgspec.msgpack.decode(ServiceMachine(sources.load(source)).user_code.encoding(1))[1]


def test_a_start_after_an_edit_of_a_method_encodes_no_value(sources, encoded):
    cluster = Cluster(sources.load(SOURCE))
    before = cluster.replicas[0].state.machine.snapshot()
    cluster.stop()
    cluster.service = sources.load(SOURCE.replace('"hot"', '"cold"'))
    assert cluster.restart(0).state.machine.snapshot() == before
    assert encoded == []


def test_a_state_that_may_not_be_normalized_is_encoded_again(sources, encoded):
    cluster = Cluster(sources.load(SOURCE), cluster_version=Since.FULL_SCHEMA - 1)
    cluster.stop()
    cluster.restart(0)
    assert kinds(encoded) == {"Order", "Note"}


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("omit_defaults=True", "omit_defaults=False"),
        ("ordered_dicts = True", "ordered_dicts = False"),
        ("count: int = 1", "count: int | None = 1"),
        ("count: int = 1", "count: int = 2"),
        ("count: int = 1", "count: int = 1\n    tip: int = 0"),
        ("tag=None", "tag=True"),
    ],
)
def test_an_edit_of_the_encoding_gives_the_bytes_of_a_full_load(sources, encoded, monkeypatch, old, new):
    cluster = Cluster(sources.load(SOURCE))
    cluster.stop()
    records, cluster.service = list(cluster.ports[0].records), sources.load(SOURCE.replace(old, new))
    monkeypatch.setenv("STRETTO_ACCEPT_EDIT", ServiceMachine(cluster.service).user_code.fingerprint)
    kept = cluster.restart(0).state.machine.snapshot()
    assert kinds(encoded) == {"Order"}
    cluster.crash(0)
    cluster.ports[0].records = [msgspec.structs.replace(each, encoding=b"") if type(each) is StoredChunk else each for each in records]
    assert cluster.restart(0).state.machine.snapshot() == kept
    assert kinds(encoded) == {"Order", "Note"}


@pytest.mark.parametrize(("name", "value"), [("sys.version", "3.99"), ("msgspec.__version__", "9"), ("CLUSTER_VERSION", 99)])
def test_another_encoder_has_other_checksums(sources, monkeypatch, name, value):
    before = checksums(sources, SOURCE)
    monkeypatch.setattr(name if "." in name else f"{encodings.__name__}.{name}", value)
    assert not before.items() & checksums(sources, SOURCE).items()


@pytest.mark.parametrize(
    "body",
    [
        "text: str\n    def __post_init__(self): pass",
        "text: str\n    host: ipaddress.IPv6Address | None = None",
        "text: str\nNote.text = property(lambda self: self._text, lambda self, text: vars(self).update(_text=text.strip()))",
    ],
    ids=["hook", "constructor", "property"],
)
def test_a_container_whose_decoding_runs_code_keeps_no_bytes(sources, body):
    assert checksums(sources, SOURCE.replace("text: str", body)).keys() == {"orders"}


def test_a_model_keeps_its_bytes_unless_pydantic_or_its_options_change(sources, monkeypatch):
    pydantic = pytest.importorskip("pydantic")
    source = "import pydantic\n" + SOURCE.replace("@dataclasses.dataclass\nclass Note:", "class Note(pydantic.BaseModel, extra='allow'):")
    before = checksums(sources, source)["notes"]
    assert checksums(sources, source + "# edited")["notes"] == before
    assert checksums(sources, source.replace("'allow'", "'ignore'"))["notes"] != before
    monkeypatch.setattr(pydantic, "VERSION", "2.999")
    assert checksums(sources, source)["notes"] != before


def test_a_transfer_encodes_no_value(sources, encoded):
    cluster = Cluster(sources.load(SOURCE), 3)
    for index in range(3):
        cluster.stop(index)
    cluster.ports[2].records = []
    for index in range(3):
        cluster.restart(index)
    cluster.run(3 * SETTLED_NS)
    assert cluster.replicas[2].state.machine.snapshot() == cluster.replicas[0].state.machine.snapshot()
    assert encoded == []


def chunks_of(service, room):
    state, cursor, chunks = Cluster(service).replicas[0].state, b"", []
    state.request_checkpoint(state.committed)
    while cursor is not None:
        if chunk := state.read("test", state.checkpoint, cursor, room):
            chunks.append(chunk)
            cursor = chunk.following
    return state.machine.snapshot(), chunks


def restored(service, chunks):
    state, assembly = ReplicatedState.at_first(ServiceMachine(service), Limits()), Assembly()
    state.begin_with(bytes(16), [without_sessions(chunk, assembly) for chunk in chunks])
    return state.machine.snapshot()


def test_a_restore_encodes_no_value(sources, encoded):
    snapshot, chunks = chunks_of(service := sources.load(SOURCE), 20)
    assert restored(service, chunks) == snapshot
    assert encoded == []


@pytest.mark.parametrize("other", ["other options", b"", b"\x92\x01\x81\xa1\xff\x01"], ids=["other options", "none", "malformed"])
def test_no_bytes_are_kept_of_later_chunks_with_another_encoding(sources, other):
    """A transfer may go on at a replica with other code, or with release 0.9, which sends no encoding."""
    snapshot, chunks = chunks_of(service := sources.load(SOURCE), 20)
    their_snapshot, theirs = chunks_of(sources.load(SOURCE.replace("omit_defaults=True", "omit_defaults=False")), 20)
    first = msgspec.structs.replace(theirs[0], encoding=chunks[0].encoding)  # it holds no value
    rest = [msgspec.structs.replace(chunk, encoding=other) if isinstance(other, bytes) else chunk for chunk in theirs[1:]]
    assert restored(service, [first, *rest]) == snapshot != their_snapshot
