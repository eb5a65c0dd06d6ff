"""A checkpoint is the state at one position, whatever is executed, committed and rolled back while it is read."""

from random import Random
from typing import Any

import pytest

from stretto.core.errors import ApplicationError
from stretto.replication.messages import OPEN_SESSION, Request
from stretto.replication.rsm import checkpoint_policy as checkpoints
from stretto.replication.rsm.checkpoint import Checkpoint
from stretto.replication.rsm.sessions import session_from_results
from stretto.replication.rsm.state import ReplicatedState
from stretto.services import containers
from stretto.services.codec import ServiceCodec
from stretto.services.containers import Cell, List, Map, SortedMap, SortedSet
from stretto.services.definition import Service, operation
from stretto.services.service import ServiceMachine
from stretto.services.state import sharded_dict
from support.kinds import all_if_thorough

CLIENT = 9


class Shelf(Service):
    """One container of each kind, with few keys, so that most are removed and inserted again."""

    errors = (ApplicationError,)

    def __init__(self) -> None:
        self.map = Map[int, int]()
        self.sorted = SortedMap[int, int]()
        self.members = SortedSet[int]()
        self.list = List[int]()
        self.cell = Cell[int](0)

    @operation
    def change(self, seed: int) -> None:
        """Change anything; one in four fails in the end, and changes nothing."""
        random = Random(seed)
        for _ in range(random.choice([1, 1, 2, 20])):
            key, kind = random.randrange(50), random.randrange(20)
            if kind < 8:
                self.map[key] = self.sorted[key] = seed
                self.members.add(key)
            elif kind < 16:
                self.map.pop(key, None)
                self.sorted.pop(key, None)
                self.members.discard(key)
            elif kind < 19:
                self.list.insert(key, seed)
                self.cell.value = seed
                self.publish("changed", seed)
            elif not random.randrange(10):
                for container in (self.map, self.sorted, self.members, self.list):
                    container.clear()
        if not random.randrange(4):
            raise ApplicationError("changes nothing")


class Wall(Service):
    """A large value that small requests replace."""

    def __init__(self) -> None:
        self.colour = Map[int, bytes]()

    @operation
    def paint(self, number: int) -> None:
        """Replace it."""
        self.colour[0] = b"%d" % number * 500


CODEC = ServiceCodec(Shelf)
WALL = ServiceCodec(Wall)


def new_state() -> ReplicatedState:
    return ReplicatedState(ServiceMachine(Shelf), 4, 16)


class Reader:
    """Reads one checkpoint after the other, as another replica that recovers. `pieces`: what all readers have seen, by cursor."""

    def __init__(self, state: ReplicatedState, pieces: dict[Any, bytes]) -> None:
        self.state = state
        self.pieces = pieces
        self.checkpoint: Checkpoint | None = None
        self.place = b""
        self.copy = new_state()
        self.finished = 0

    def read(self, at: dict[int, Any]) -> None:
        """Read the next chunk. `at`: the whole state at each position."""
        checkpoint = self.checkpoint
        if checkpoint is None:
            self.checkpoint = checkpoint = self.state.checkpoint
            self.place, self.copy = b"", new_state()
        if checkpoint is None:
            return
        chunk = self.state.checkpoints.read(self, checkpoint, self.place, 60)
        if chunk is None:
            return
        assert self.pieces.setdefault((chunk.position, self.place), chunk.data) == chunk.data
        self.copy.replay(chunk)
        self.place = chunk.following or b""
        if chunk.following is None:
            assert self.copy.snapshot() == at[chunk.position]
            self.finished += 1
            self.state.checkpoints.release(self)
            self.checkpoint = None


def test_undo_data_of_small_requests_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Neither for the next checkpoint, nor as long as another replica needs the entries."""
    monkeypatch.setattr(checkpoints, "LOG_BYTES", 100_000)
    monkeypatch.setattr(checkpoints, "AT_ONCE", 5)
    machine = ServiceMachine(Wall)
    state = ReplicatedState(machine, 4, 1_000_000)
    opened = state.append(Request(CLIENT, OPEN_SESSION, 1, 1, 0, ()))
    assert opened is not None
    session = session_from_results(opened)

    def paint() -> int:
        """How many entries have what undoes them, at most, while many are executed."""
        most = 0
        for _ in range(400):
            number = state.sessions.records[session].number + 1
            state.append(Request(CLIENT, session, number, number, 0, (WALL.encode("paint", (number,)),)))
            state.commit_up_to(state.log.last)
            most = max(most, sum(map(any, state.effects.machine_undos)))
        return most

    committed: list[int] = []
    state.on_checkpoint = lambda: committed.append(state.log.last)
    assert paint() < 110, "only those after the last checkpoint"
    assert len(committed) < 10
    begin = state.log.start
    assert begin > 100
    state.checkpoints.kept_after["another replica"] = begin
    assert paint() < 110
    assert state.log.start == begin
    state.checkpoints.kept_after["another replica"] = begin + 100
    paint()
    assert state.log.start == begin + 100


def grow(state: ReplicatedState, count: int, at: dict[int, Any] | None = None) -> None:
    """Execute so many operations of one session. `at`: takes the whole state at each position."""
    if not state.sessions.records:
        state.append(Request(CLIENT, OPEN_SESSION, 1, 1, 0, ()))
    (session,) = state.sessions.records
    for _ in range(count):
        number = state.log.last
        state.append(Request(CLIENT, session, number, number, 0, (CODEC.encode("change", (number,)),)))
        if at is not None:
            at[state.log.last] = state.snapshot()


@pytest.mark.thorough
def test_a_checkpoint_can_be_read_in_chunks_of_any_size() -> None:
    """By two at a time, each at its own cursor."""
    state = new_state()
    grow(state, 15)
    state.commit_up_to(16)
    whole = state.snapshot()
    for room in range(1, 25):
        checkpoint, copies, places = state.checkpoint, [new_state(), new_state()], [b"", b""]
        assert checkpoint is not None
        for _ in range(2_000):
            for who, copy in enumerate(copies):
                if copy.log.last == 0:
                    chunk = state.checkpoints.read(who, checkpoint, places[who], room + who)
                    assert chunk is not None
                    assert len(chunk.data) <= 2 * (room + who)
                    places[who] = chunk.following or b""
                    copy.replay(chunk)
            if all(copy.log.last for copy in copies):
                break
        assert [copy.snapshot() for copy in copies] == [whole, whole]
        for who in range(2):
            state.checkpoints.release(who)
    assert state.checkpoint is not None
    chunk = state.checkpoints.read("who has room for all", state.checkpoint, b"", 10_000)
    assert chunk is not None
    assert chunk.following is None


def test_a_checkpoint_can_be_read_to_its_end_however_fast_the_log_grows(monkeypatch: pytest.MonkeyPatch) -> None:
    """Between two chunks, more operations come than it hears of at a time. Nothing is kept of it then."""
    monkeypatch.setattr(checkpoints, "AT_ONCE", 5)
    state, at = new_state(), dict[int, Any]()
    reader = Reader(state, {})
    for _ in range(100):
        grow(state, 10, at)
        state.commit_up_to(state.log.last)
        reader.read(at)
        if reader.finished:
            break
    assert reader.finished
    grow(state, 1)
    state.commit_up_to(state.log.last)
    assert not state.checkpoints._freed


def test_a_checkpoint_is_freed_when_its_last_reader_stops():
    state = new_state()
    grow(state, 16)
    state.commit_up_to(state.log.last)
    previous = state.checkpoint
    for who in ("one", "two"):
        assert state.checkpoints.read(who, previous, b"", 60) is not None
    grow(state, 16)
    state.commit_up_to(state.log.last)
    assert state.checkpoint is not previous, "a newer one would not be read in its place"
    state.checkpoints.release("one")
    assert state.checkpoints._freed == []
    state.checkpoints.release("two")
    assert state.checkpoints._freed == [previous]


def test_a_checkpoint_that_one_has_left_can_be_read_by_another() -> None:
    """What was executed and rolled back meanwhile is not in it."""
    state, at = new_state(), dict[int, Any]()
    checkpoints = []
    for who in ("one", "two"):
        grow(state, 15 if who == "one" else 16, at)
        state.commit_up_to(state.log.last)
        checkpoint = state.checkpoint
        assert checkpoint is not None
        checkpoints.append(checkpoint)
        grow(state, 3)
        assert state.checkpoints.read(who, checkpoint, b"", 60) is not None
        if who == "one":
            state.roll_back_to(16)
    state.checkpoints.read("two", checkpoints[0], b"", 60)
    state.roll_back_to(32)
    grow(state, 2)
    reader = Reader(state, {})
    while not reader.finished:
        reader.read(at)
    assert checkpoints[1].position == 32


def test_a_checkpoint_is_read_on_when_a_request_is_refused_meanwhile() -> None:
    """That has changed nothing, neither in the sessions nor in the service."""
    state, at = new_state(), dict[int, Any]()
    grow(state, 15, at)
    state.commit_up_to(16)
    reader = Reader(state, {})
    reader.read(at)
    assert state.append(Request(CLIENT, 999, 1, 1, 0, (CODEC.encode("change", (1,)),))) is None
    while not reader.finished:
        reader.read(at)


@pytest.mark.grid(in_ci=10)
@pytest.mark.thorough
@pytest.mark.parametrize("seed", all_if_thorough(range(40), *range(6)))
def test_a_checkpoint_is_the_state_at_its_position(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (sharded_dict, containers):
        monkeypatch.setattr(module, "LARGE", 8)
    monkeypatch.setattr(sharded_dict, "PART", 3)
    monkeypatch.setattr(checkpoints, "AT_ONCE", 5)
    random = Random(seed)
    state = new_state()
    at: dict[int, Any] = {}
    chunks: dict[Any, bytes] = {}
    readers = [Reader(state, chunks) for _ in range(3)]
    pace = random.choice([0.1, 0.3, 0.9])
    for number in range(1, 1_500):
        if number >= 600 and sum(reader.finished for reader in readers) > 2:
            break
        sessions = sorted(state.sessions.records)
        if not sessions or random.random() < 0.05:
            opened = state.append(Request(CLIENT, OPEN_SESSION, number, number, 0, ()))
            assert opened is not None
            assert session_from_results(opened) in state.sessions.records
        else:
            session = random.choice(sessions)
            operations = tuple(CODEC.encode("change", (random.randrange(1 << 40),)) for _ in range(random.choice([1, 1, 3])))
            state.append(Request(CLIENT, session, state.sessions.records[session].number + 1, number, 0, operations))
        at[state.log.last] = state.snapshot()
        if random.random() < 0.1:
            state.roll_back_to(random.randint(state.committed, state.log.last))
            assert state.snapshot() == at.get(state.log.last, state.snapshot())
        if random.random() < 0.2:
            state.commit_up_to(random.randint(state.committed, state.log.last))
        for reader in readers:
            if random.random() < pace:
                reader.read(at)
        state.check_invariants()
    assert sum(reader.finished for reader in readers) > 2
    assert state.log.start > 0
