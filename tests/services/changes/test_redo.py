"""Effects reproduce the data and the digests of every kind of container, with the walk in C and in Python."""

import dataclasses
from decimal import Decimal
from random import Random
from types import SimpleNamespace
from uuid import UUID

import msgspec
import pydantic
import pytest

from stretto import ApplicationError, Cell, List, Map, Service, SortedMap, SortedSet, Timer, Timers, operation, query
from stretto.core.cluster_version import CLUSTER_VERSION
from stretto.core.config import Limits
from stretto.core.results import LARGE
from stretto.core.state_machine import FAILURE, encode
from stretto.core.write_digest import DIGEST_MASK
from stretto.replication.messages import CONFIGURATION, OPEN_SESSION, Configuration, Effect, Request
from stretto.replication.records import RECORDS, effect_in, request_of
from stretto.replication.rsm.config_entries import encode_configuration
from stretto.replication.rsm.schema import with_schema
from stretto.replication.rsm.sessions import session_from_results
from stretto.replication.rsm.state import ReplicatedState
from stretto.services import containers
from stretto.services.changes import redo, write_digest
from stretto.services.changes.redo import decode_changes
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.storage.format import Codec, frame_at

CLIENT = 1 << 20


@pytest.fixture(params=["C", "Python"], autouse=True)
def _twin(request, monkeypatch):
    if request.param == "Python":
        monkeypatch.setattr(write_digest, "_changes", write_digest.changes)
    elif write_digest._changes is write_digest.changes:
        pytest.skip("the extension is not compiled")


@dataclasses.dataclass
class Order:
    count: int
    tags: list[str]


class Price(pydantic.BaseModel):
    amount: Decimal


class Refused(ApplicationError):
    pass


class Everything(Service):
    errors = (Refused,)

    def __init__(self) -> None:
        self.pairs = Map[UUID, float]()
        self.orders = Map[int, Order]()
        self.names = SortedMap[tuple[int, str], str | None]()
        self.prices = SortedMap[int, Price]()
        self.members = SortedSet[int]()
        self.numbers = List[int]()
        self.rows = List[list[int]]()
        self.number = Cell[int](0)
        self.latest = Cell[Order](Order(0, []))
        self.timers = Timers[int](self._fire)

    def _fire(self, key: int) -> None:
        self.number.value += key

    @operation
    def change(self, seed: int) -> int:
        random = Random(seed)
        for _ in range(random.randrange(6)):
            random.choice(self._changes(random.randrange(6), random.randrange(100)))()
        if random.random() < 0.1:
            raise Refused
        return self.number.value

    def _changes(self, key, value):
        found = [
            lambda: self.pairs.update({UUID(int=key): value / 2}),
            lambda: self.pairs.pop(UUID(int=key), None),
            lambda: self.orders.setdefault(key, Order(value, [])).tags.append(str(value)),
            lambda: self.orders.pop(key, None),
            lambda: self.names.update({(key, "a"): str(value) if value % 3 else None}),
            lambda: self.names.pop((key, "a"), None),
            lambda: self.prices.update({key: Price(amount=Decimal(value) / 4)}),
            lambda: self.members.add(key),
            lambda: self.members.discard(key),
            lambda: setattr(self.number, "value", value),
            lambda: self.latest.value.tags.insert(0, str(value)),
            lambda: self.timers.update({key: Timer(at_ns=value)}),
            lambda: self.timers.pop(key, None),
            lambda: self.publish("topic", value),
            lambda: value > 70 and [self.pairs, self.orders, self.members, self.numbers, self.rows, self.timers][key].clear(),
            lambda: self.rows and self.rows[key % len(self.rows)].append(value),
        ]
        for items, item in (self.numbers, value), (self.rows, [value]):
            found += [
                lambda items=items, item=item: items.extend(msgspec.json.decode(msgspec.json.encode([item] * (key % 3)))),
                lambda items=items, item=item: items.insert(key, item),
                lambda items=items: items and items.pop(key % len(items)),
                lambda items=items: items.__delitem__(slice(key, value % 8)),
                lambda items=items: items.sort(),
            ]
        return found

    @operation
    def answer(self, size: int, changes: bool, fails: bool) -> str:
        self.number.value += changes
        if fails:
            raise Refused("x" * size)
        return "x" * size

    @operation
    def read(self, size: int) -> str:
        return "x" * size

    @query
    def count(self) -> int:
        return len(self.orders)


CALLS = ServiceCodec(Everything)


def new_state():
    state = ReplicatedState.at_first(ServiceMachine(Everything), Limits(checkpoint_operations=16))
    state.set_cluster_id(b"c" * 16)
    state.keeps_events = True
    return state


class Writer:
    """A state on a disk, with one session."""

    def __init__(self):
        self.state, self._burst, self._number = new_state(), [], 0
        self.state.persist_to(SimpleNamespace(persist=self._burst.append))
        wanted = with_schema(Configuration(1, 10, cluster_version=CLUSTER_VERSION), self.state.machine)
        self.state.append(Request(0, CONFIGURATION, 1, 0, 0, (encode_configuration(wanted),)))
        self.state.commit_up_to(1)
        self._session = session_from_results(self.state.append(Request(CLIENT, OPEN_SESSION, 7, 0, 0, ())))
        self.state.commit_up_to(2)

    def call(self, *operations):
        self._number += 1
        self.state.append(Request(CLIENT, self._session, self._number, self._number, 0, operations))
        return effect_in(self._burst[-1])

    def sync(self):
        """The records since the last sync, as a start reads them."""
        codec = Codec(RECORDS)
        records = codec.records(frame_at(bytes(codec.frame(self._burst, 0, 0)), 0, 0)) if self._burst else []
        self._burst.clear()
        return records


def everything_in(state):
    timers = state.machine.service.timers
    return state.snapshot(), state.outcome_at(state.log.last), state.events, [*timers._index.by_time.span()], timers.keys()


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(8))
def test_effects_reproduce_random_calls_with_failures_rollbacks_and_checkpoints(seed, monkeypatch):
    for module in containers, redo:
        monkeypatch.setattr(module, "LARGE", 3 if seed % 2 else 100)
    monkeypatch.setattr(containers, "_MAX_POPS", seed % 4)
    random, writer, reader = Random(seed), Writer(), new_state()
    monkeypatch.setattr(reader.machine, "_execute", None)
    monkeypatch.setattr(reader.machine, "_execute_all", None)
    state = writer.state
    for _ in range(60):
        writer.call(*(CALLS.encode("change", (random.getrandbits(30),)) for _ in range(random.choice([1, 1, 2, 5]))))
        if random.random() < 0.15:
            state.roll_back_to(max(state.committed, state.log.last - random.randrange(3)))
        if random.random() < 0.4:
            state.commit_up_to(max(state.committed, state.log.last - random.randrange(3)))
        for record in writer.sync():
            reader.replay(record)
        assert everything_in(reader) == everything_in(state)
        assert state.write_digest_at(state.log.last) == state.machine.write_digester().total() & DIGEST_MASK
    assert reader.take_batch().events == state.take_batch().events
    assert [*map(encode, reader.records())] == [*map(encode, state.records())]
    assert everything_in(state.replayed(ServiceMachine(Everything))) == everything_in(state)


@pytest.mark.parametrize("seed", range(3))
def test_the_counts_tell_the_changes_of_each_call_apart(seed):
    random, together, apart, parts = Random(seed), Writer(), Writer(), ServiceMachine(Everything)
    apply = parts.new_redo().applier((), normalizes=False)
    for _ in range(12):
        operations = [CALLS.encode("change", (random.getrandbits(30),)) for _ in range(6)]
        effect = together.call(*operations)
        changes = msgspec.msgpack.decode(effect.changes, type=list[msgspec.Raw])
        assert sum(effect.counts) == len(changes)
        for each, count in zip(operations, effect.counts, strict=True):
            apart.call(each)
            apply(encode(changes[:count]))
            del changes[:count]
            assert parts.snapshot() == apart.state.machine.snapshot()


def test_a_stored_effect_has_the_documented_form():
    effect = Writer().call(CALLS.encode("answer", (1, True, False)), CALLS.encode("count"))
    assert msgspec.msgpack.decode(encode(effect))[:6] == [[b"\xa1x", b"\x00"], encode([["number", None, 1]]), [1, 0], [], [], [1]]
    assert decode_changes(effect.changes)[0].name == "number"


def test_large_results_are_stored_if_they_fail_or_their_request_changes_something():
    writer, reader, kept = Writer(), new_state(), {}
    reader.on_large_result = kept.__setitem__
    assert writer.call(CALLS.encode("read", (LARGE,))).large == ()
    written, failed = (writer.call(CALLS.encode("answer", (LARGE, True, fails))) for fails in (False, True))
    for record in writer.sync():
        reader.replay(record)
    assert kept.keys() == {*written.results, *failed.results}
    assert kept[written.results[0]] == encode("x" * LARGE)
    assert kept[failed.results[0]].startswith(FAILURE)


def test_only_the_first_effect_after_a_checkpoint_or_its_rollback_names_the_layout():
    writer, read = Writer(), CALLS.encode("read", (1,))
    named = [writer.call(read), writer.call(read)]
    writer.state.take_checkpoint()
    named += [writer.call(read), writer.call(read)]
    for count in 1, 2:
        writer.state.roll_back_to(writer.state.log.last - count)
        named.append(writer.call(read))
    assert [effect.layout is not None for effect in named] == [True, False, True, False, False, True]


def test_a_large_result_without_a_reference_is_ignored():
    writer, kept = Writer(), []
    writer.call(CALLS.encode("read", (1,)))
    request = request_of(writer.sync()[-1])
    writer.state.roll_back_to(2)
    writer.state.on_large_result = lambda *pair: kept.append(pair)
    writer.state.append(request, Effect((b"",), large=((b"", b"result"),)))
    assert kept == []


@pytest.mark.parametrize(
    "bad",
    [["gone", 1, 1], ["number", None, "text"], ["number", 1, 1], ["numbers", [0, 1], []], ["numbers", 1], ["members", 1, [1]], 7],
    ids=["container", "value", "map as cell", "beyond the list", "set as list", "list as set", "no change"],
)
def test_an_effect_that_does_not_fit_changes_nothing(bad):
    writer = Writer()
    writer.call(CALLS.encode("read", (1,)))
    request = request_of(writer.sync()[-1])
    writer.state.roll_back_to(2)
    before = everything_in(writer.state)
    with pytest.raises(msgspec.DecodeError):
        writer.state.append(request, Effect((b"",), encode([["members", 5, None], ["timers", 1, {"at_ns": 1}], bad])))
    assert everything_in(writer.state) == before
    writer.state.check_invariants()
