"""After an edit of its records, a replica that loads a checkpoint equals one that replays the calls."""

from dataclasses import replace

import msgspec
import pytest
from acting import MS
from epochs import OPERATOR, order

from stretto import catalog
from stretto.core.protocol import Backup
from stretto.core.state_machine import FAILURE, encode
from stretto.core.user_code import LossyEdit
from stretto.replication.messages import VIEW_MARK, CodeVersion, Upgrade
from stretto.services.edits.service_code import ServiceCode
from stretto.services.service import ServiceMachine
from stretto.testing import Stage
from support.edited_records import KINDS, edits_of, source_of, with_field

PLAIN = source_of("dataclass")
NOTED = with_field(PLAIN, 'note: str = ""')
OLD_ROW = {"total": 1, "color": 2}
NEW_ROW = OLD_ROW | {"note": ""}


class Cluster(Stage):
    """A cluster on disk that has made row 1."""

    def __init__(self, service, protocol="adaptive", cluster_version=4, backup=None):
        self.service, self._start = service, {"cluster_version": cluster_version, "backup": backup}
        definition = catalog.protocol(protocol)
        super().__init__(definition, definition.max_replicas or 3, lambda: ServiceMachine(self.service), durable=True)
        self.run(20 * MS)
        self.caller = self.client()
        if backup is None:
            self.ask("make", 1)

    def _begin(self, index, start):
        return super()._begin(index, replace(start, **self._start))

    def ask(self, *call):
        """Execute a call through the log, and return its result as plain data."""
        handle = self.call(self.caller, encode(call))
        for _ in range(100):
            self.run(20 * MS)
            if handle in self.results:
                break
        assert not self.results[handle].startswith(FAILURE), self.results[handle]
        return msgspec.msgpack.decode(self.results[handle])

    def stop(self, *in_order):
        """These replicas write a final checkpoint, and the others crash."""
        self.run(100 * MS)
        for index in range(self.config.n):
            self.crash(index)
        for index in in_order:
            self.ports[index].records = list(self.replicas[index].final_records())

    def start(self, service, *indices):
        self.service = service
        for index in indices or range(self.config.n):
            self.restart(index)

    def upgrade(self):
        """A version with a new field waits for the operator, since old clients both send and get rows."""
        self.run(1_500 * MS)
        order(self.replicas[self.replicas[0].leader], OPERATOR, Upgrade(1, ()))
        self.run(500 * MS)

    def states(self):
        return {replica.state.machine.snapshot() for replica in self.replicas}

    def assert_equal(self):
        """The replicas run, and have the bytes that they would also have after loading their state."""
        self.run(100 * MS)
        assert [self.ports[index].stopped for index in range(self.config.n)] == [None] * self.config.n
        (state,) = self.states()
        loaded = ServiceMachine(self.service)
        loaded.restore(state)
        assert loaded.snapshot() == state


def check_two_edits(sources, source, edited):
    cluster = Cluster(sources.load(source))
    old_row = cluster.replicas[0].state.machine.service.rows.state()[0][1]
    for key, (in_order, code) in enumerate([(2, edited), (0, with_field(edited, "weight: float = 1"))], start=2):
        cluster.ask("make", key)
        cluster.ask("put", -key, old_row)  # the second time, from a client that lacks the edit
        assert cluster.ask("has", 1)
        cluster.stop(in_order)
        cluster.start(sources.load(code))
        assert cluster.ask("has", -key)
        cluster.assert_equal()
    cluster.ask("put", 9, old_row)
    cluster.ask("show", 1)
    cluster.assert_equal()


@pytest.mark.grid(in_ci=30)
@pytest.mark.thorough
@pytest.mark.parametrize(("kind", "edit"), [(kind, edit) for kind in KINDS for edit in edits_of(kind)])
def test_replicas_are_equal_after_a_safe_edit_and_after_a_second_one(sources, kind, edit):
    check_two_edits(sources, source_of(kind), edits_of(kind)[edit])


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["dataclass", "attrs without slots", "model"])
@pytest.mark.parametrize(
    "change",
    [("# options", "ordered_dicts = True"), ("class Box(Struct)", "import pydantic\nclass Box(pydantic.RootModel)")],
    ids=["ordered_dicts", "within a model"],
)
def test_replicas_are_equal_with_other_encoders(sources, kind, change):
    def changed(source):
        source = source.replace(*change).replace("rows: dict", "root: dict")
        return source.replace("RootModel):", 'RootModel):\n    model_config = {"arbitrary_types_allowed": True}')

    check_two_edits(sources, changed(source_of(kind)), changed(edits_of(kind)["order"]))


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", catalog.protocol_names())
def test_cluster_returns_from_a_power_cut_although_logged_calls_returned_old_records(sources, protocol):
    """One replica lags, so it executes such a call only after its start. The last call is answered, and may be uncommitted."""
    cluster = Cluster(sources.load(PLAIN), protocol)
    replicas = range(cluster.config.n)
    cluster.stop(*replicas)
    cluster.start(cluster.service)
    assert cluster.ask("take", 1) == OLD_ROW
    if len(replicas) > 1:
        cluster.crash((cluster.replicas[0].leader + 1) % 3)
    assert cluster.ask("take", 1) == OLD_ROW
    cluster.call(cluster.caller, encode(("take", 1)))
    cluster.settle()
    for index in cluster.nodes.keys() & replicas:
        cluster.crash(index)
    cluster.start(sources.load(NOTED))
    assert cluster.ask("take", 1) == NEW_ROW
    cluster.assert_equal()


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", catalog.protocol_names())
def test_call_that_waits_at_the_start_runs_after_the_normalization(sources, protocol):
    """The view starts with an uncommitted entry. Committing that must not lift the barrier."""
    cluster = Cluster(sources.load(PLAIN), protocol)
    cluster.call(cluster.caller, encode(("put", 2, OLD_ROW)))
    cluster.settle()
    for index, replica in enumerate(cluster.replicas):
        if protocol != "unreplicated":
            replica.view_change.start_next("test")
        cluster.crash(index)
    cluster.start(sources.load(NOTED))
    assert cluster.ask("take", 2) == NEW_ROW
    cluster.assert_equal()


def test_checkpoints_from_before_the_normalization_are_not_compared(sources):
    cluster = Cluster(sources.load(PLAIN))
    cluster.stop(2)
    cluster.start(sources.load(NOTED))
    cluster.settle(lambda flight: not isinstance(flight.message, CodeVersion))
    assert len(cluster.states()) == 2
    for replica in cluster.replicas:
        replica.state.request_checkpoint(replica.state.committed)
        replica.outcomes.announce_checkpoint(replica.state.checkpoint, len(replica.state.machine.snapshot()))
    cluster.assert_equal()


def test_majority_normalizes_without_a_replica_that_starts_later(sources):
    cluster = Cluster(sources.load(PLAIN))
    cluster.stop(0, 2)
    cluster.start(sources.load(NOTED), 1, 2)
    assert cluster.ask("take", 1) == NEW_ROW
    cluster.start(cluster.service, 0)
    cluster.run(500 * MS)
    cluster.assert_equal()


def test_leader_that_alone_is_edited_changes_no_state(sources):
    cluster = Cluster(sources.load(PLAIN))
    cluster.stop(0, 1, 2)
    cluster.start(cluster.service, 1, 2)
    configuration = cluster.replicas[1].state.configuration
    cluster.start(sources.load(NOTED), 0)
    cluster.run(500 * MS)
    assert "code differs" in cluster.ports[0].stopped
    assert cluster.replicas[1].state.configuration == configuration
    assert cluster.ask("take", 1) == OLD_ROW


def test_checkpoint_of_a_replica_that_got_the_edit_late_is_normalized(sources, monkeypatch):
    monkeypatch.setattr("stretto.replication.views.view_log.ViewLog.needs_mark", False)  # the log would begin after the mark
    cluster = Cluster(sources.load(PLAIN))
    cluster.stop(0, 1, 2)
    cluster.start(cluster.service, 2)
    cluster.crash(2)
    cluster.start(sources.load(NOTED), 0, 1)
    cluster.run(500 * MS)
    late, log = cluster.replicas[2].state, cluster.replicas[0].state.log
    late.append_all(log.entries(late.log.last + 1))
    late.commit_up_to(log.last)
    cluster.ports[2].records = cluster.replicas[2].records()
    cluster.start(cluster.service, 2)
    cluster.assert_equal()


def test_start_without_an_edit_adds_no_configuration_and_visits_no_record(sources, monkeypatch):
    cluster = Cluster(sources.load(NOTED))
    cluster.stop(0, 1, 2)
    last = cluster.replicas[0].state.log.last
    monkeypatch.setattr(ServiceMachine, "normalize", lambda *_, **__: pytest.fail("it normalizes"))
    cluster.start(cluster.service)
    cluster.assert_equal()
    assert [entry.session for entry in cluster.replicas[0].state.log.entries(last + 1)] == [VIEW_MARK]


def test_version_3_keeps_old_records_as_they_are_and_the_rise_makes_replicas_equal(sources):
    cluster = Cluster(sources.load(PLAIN), cluster_version=3)
    cluster.stop(2)
    before = cluster.replicas[2].state.machine.snapshot()
    cluster.start(sources.load(NOTED))
    cluster.run(500 * MS)
    assert len(cluster.states() - {before}) == 1
    assert before in cluster.states()
    assert cluster.replicas[2].edit_check.unsafe_fields() == ["Row.note"]
    leader = cluster.replicas[0].leader
    order(cluster.replicas[leader], OPERATOR, Upgrade(1, (), cluster_version=4))
    cluster.assert_equal()
    assert (cluster.replicas[2].edit_check.unsafe_fields(), cluster.replicas[2].leader) == ([], leader)


def test_restored_backup_gets_the_added_field(sources):
    original = Cluster(sources.load(PLAIN))
    original.stop()
    state = original.replicas[0].state
    cluster = Cluster(sources.load(NOTED), backup=Backup(b"backup", state.cluster_id, list(state.final_records())))
    assert cluster.ask("take", 1) == NEW_ROW


@pytest.mark.thorough
@pytest.mark.parametrize(("upgrade", "version"), [("pass", 2), ("raise ValueError", 1)])
def test_backup_from_before_an_edit_is_upgraded_before_the_first_call(sources, monkeypatch, upgrade, version):
    """One replica stays silent. Only a cluster's first configuration may raise the version without it."""
    original = Cluster(sources.load(PLAIN))
    original.stop()
    state = original.replicas[0].state
    first = NOTED.replace("# methods", "@operation\n    def active(self) -> int: return self.version")
    options = f"version, previous = 2, edited_v1.App\n    def upgrade(self, old): {upgrade}"
    second = sources.load("import edited_v1\n" + first.replace("# options", options), {"edited_v1.py": first})

    def send(stage, source, destination, message):
        if source != 2 or not isinstance(message, CodeVersion):
            Stage.send(stage, source, destination, message)

    monkeypatch.setattr(Cluster, "send", send)
    cluster = Cluster(second, backup=Backup(b"backup", state.cluster_id, list(state.final_records())))
    cluster.crash(2)
    cluster.run(3_000 * MS)
    assert cluster.ask("active") == version
    cluster.start(second, 2)
    cluster.run(500 * MS)
    cluster.assert_equal()


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["struct", "frozen struct", "dataclass", "model"])
def test_new_version_stores_an_int_default_of_a_float_as_a_restart_would(sources, kind):
    cluster = Cluster(sources.load(source_of(kind)))
    second = "import edited_v1\n" + edits_of(kind)["int for a float"].replace("# options", "version, previous = 2, edited_v1.App")
    cluster.stop(2)
    cluster.start(sources.load(second, {"edited_v1.py": source_of(kind)}))
    cluster.upgrade()
    assert cluster.replicas[0].state.configuration.version == 2
    cluster.ask("show", 1)
    cluster.assert_equal()


def with_unfit_default(kind):
    """The source of a kind before and after it gains `note: str = None`. Neither has a record in `__init__`, where that would fail."""
    source = source_of(kind).replace("(Row(total=0, color=Color.RED),)", "()")
    return source, with_field(source, "note: str = None")


def stopped_cluster(sources, source, cluster_version=5):
    cluster = Cluster(sources.load(source), "unreplicated", cluster_version)
    cluster.stop(0)
    return cluster


@pytest.mark.thorough
@pytest.mark.parametrize("kind", ["dataclass", "frozen dataclass", "typed dict"])
def test_default_of_the_wrong_type_is_allowed_if_it_is_not_stored(sources, kind):
    source, edited = with_unfit_default(kind)
    cluster = stopped_cluster(sources, source)
    for _ in range(2):
        cluster.start(sources.load(edited))
        assert cluster.ask("take", 1) == OLD_ROW
        cluster.stop(0)


@pytest.mark.sampled
@pytest.mark.parametrize("cluster_version", [5, 3])
@pytest.mark.parametrize("kind", ["model", "struct", "frozen struct", "array_like struct", "named tuple", "dataclass with slots", "attrs"])
def test_default_that_would_make_records_unreadable_is_refused(sources, kind, cluster_version):
    source, edited = with_unfit_default(kind)
    cluster = stopped_cluster(sources, source, cluster_version)
    records = list(cluster.ports[0].records)
    with pytest.raises(LossyEdit, match=r"unreadable: the default of Row\.note does not fit its type .* widen the type"):
        cluster.start(sources.load(with_field(edited, "weight: float = 0")))
    assert cluster.ports[0].records == records
    cluster.start(sources.load(edited.replace("str = None", "str | None = None")))
    assert cluster.ask("has", 1)


@pytest.mark.parametrize("field", ['size: Literal["S"] = "M"', "code: Annotated[str, msgspec.Meta(min_length=1)] = ''", "other: Color = 9"])
def test_default_outside_the_values_of_its_type_is_refused(sources, field):
    source = "from typing import Annotated, Literal\n" + with_unfit_default("struct")[0]
    with pytest.raises(LossyEdit, match="does not fit its type"):
        stopped_cluster(sources, source).start(sources.load(with_field(source, field)))


@pytest.mark.parametrize("kind", ["model", "named tuple"])
def test_wider_type_recovers_the_records_that_an_earlier_release_made_unreadable(sources, monkeypatch, kind):
    source, edited = with_unfit_default(kind)
    cluster = stopped_cluster(sources, source, 4)
    with monkeypatch.context() as patch:
        patch.setattr(ServiceCode, "default_check", lambda *_: None)
        cluster.start(sources.load(edited))
        cluster.stop(0)
    with pytest.raises(msgspec.DecodeError, match="Expected `str`"):
        cluster.start(cluster.service)
    cluster.start(sources.load(edited.replace("str = None", "str | None = None")))
    assert cluster.ask("has", 1)
    cluster.assert_equal()


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("kind", "upgrade", "cluster_version", "version"),
    [
        ("model", "pass", 5, 1),
        ("frozen struct", "pass", 5, 1),
        ("model", "pass", 4, 2),
        ("dataclass", "pass", 5, 2),
        ("model", "self.rows[1] = Row(total=1, color=Color.RED, note=''); self.boxes.clear()", 5, 2),
    ],
)
def test_upgrade_that_leaves_unreadable_records_fails_from_version_5_on(sources, kind, upgrade, cluster_version, version):
    source, edited = with_unfit_default(kind)
    cluster = stopped_cluster(sources, source, cluster_version)
    options = f"version, previous = 2, edited_v1.App\n    def upgrade(self, old): {upgrade}"
    cluster.start(sources.load("import edited_v1\n" + edited.replace("# options", options), {"edited_v1.py": source}))
    cluster.upgrade()
    assert cluster.replicas[0].state.configuration.version == version
    if version == 1:
        (reason,) = [details["reason"] for _, event, details in cluster.reports if event == "upgrade failed"]
        assert "the default of Row.note does not fit its type" in reason
        assert "widen the type" in reason
        assert cluster.ask("take", 1)["total"] == 1


GENERIC = """
from typing import Generic, TypeVar
T = TypeVar("T")

@dataclass
class Page(Generic[T]):
    items: list[T]

class Box(Struct):"""


@pytest.mark.parametrize(("cluster_version", "filled"), [(5, 2), (4, 1)])
def test_records_in_a_generic_class_with_two_arguments_are_normalized_from_version_5_on(sources, cluster_version, filled):
    containers = (
        "self.left = Cell[tuple[Page[Row], Page[int]]]((Page([Row(7, Color.RED)]), Page([1])))\n"
        "        self.right = Cell[tuple[Page[int], Page[Row]]]((Page([1]), Page([Row(7, Color.RED)])))"
    )
    source = PLAIN.replace("class Box(Struct):", GENERIC).replace("# containers", containers)
    cluster = stopped_cluster(sources, source, cluster_version)
    cluster.start(sources.load(with_field(source, 'note: str = ""')))
    assert cluster.ask("has", 1)
    _, state = msgspec.msgpack.decode(cluster.replicas[0].state.machine.snapshot())
    assert str([state["left"], state["right"]]).count("note") == filled


@pytest.mark.parametrize(
    ("cluster_version", "factory", "is_refused"),
    [
        (4, "uuid.uuid4", True),
        (4, "lambda: uuid.UUID(int=uuid.uuid1().time >> 50)", True),
        (3, "uuid.uuid4", False),
        (4, "lambda: uuid.UUID(int=1)", False),
    ],
)
def test_varying_default_is_refused_from_version_4_on(sources, cluster_version, factory, is_refused):
    cluster = Cluster(sources.load(PLAIN), "unreplicated", cluster_version)
    cluster.stop(0)
    edited = sources.load(with_field(PLAIN, f"id: uuid.UUID = field(default_factory={factory})"))
    if is_refused:
        with pytest.raises(LossyEdit, match=r"would make replicas differ: .* lack the field Row\.id"):
            cluster.start(edited)
    else:
        cluster.start(edited)
        assert "id" in cluster.ask("take", 1)
