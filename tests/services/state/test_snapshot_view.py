"""What a service held at an earlier moment is read in chunks, while it goes on; another one is filled with them."""

from random import Random
from typing import Any

import msgspec
import pytest

from stretto.core.state_machine import Copy, CopyRefill, LargeMachine, NullMachine, past_of, refill_of
from stretto.services import containers
from stretto.services.codec import ServiceCodec
from stretto.services.containers import Cell, List, Map, SortedMap, SortedSet
from stretto.services.definition import Service, operation
from stretto.services.service import ServiceMachine
from stretto.services.state import sharded_dict


class Shelf(Service):
    """One container of each kind."""

    def __init__(self) -> None:
        self.map = Map[int, str]()
        self.sorted = SortedMap[tuple[str, int], bytes]()
        self.members = SortedSet[int]()
        self.list = List[int]()
        self.cell = Cell[int](1)
        self.map[7] = "from the beginning"

    @operation
    def change(self, seed: int, amount: int) -> None:
        """Do anything with any of them."""
        random = Random(seed)
        for _ in range(random.randrange(amount)):
            key, value = random.randrange(60), random.randrange(1_000)
            kind = random.randrange(12)
            if kind < 3:
                self.map[key] = str(value)
                self.sorted["ab"[key % 2], key] = b"%d" % value
            elif kind < 5:
                self.map.pop(key, None)
                self.sorted.pop(("ab"[key % 2], key), None)
            elif kind < 7:
                self.members.add(key)
                self.list.append(value)
            elif kind < 9:
                self.members.discard(key)
                if self.list:
                    self.list.pop(key % len(self.list))
            elif kind == 9:
                self.list.insert(key, value)
                self.cell.value = value
            elif kind == 10 and self.list:
                self.list[key % len(self.list)] = value
            elif value < 100:
                container: Any = random.choice([self.map, self.sorted, self.members, self.list])
                container.clear()


CODEC = ServiceCodec(Shelf)


def change(machine: ServiceMachine, random: Random) -> Any:
    operation = CODEC.encode("change", (random.randrange(1 << 40), 30))
    return machine.execute(operation, 0, 0)[1]


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(30))
def test_the_past_is_read_while_the_service_goes_on(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whatever is executed and undone between two chunks, and however the maps are divided, the chunks are those of that moment."""
    if seed % 2:
        for module in (sharded_dict, containers):
            monkeypatch.setattr(module, "LARGE", 8)
        monkeypatch.setattr(sharded_dict, "PART", 4)
    random = Random(seed)
    machine = ServiceMachine(Shelf)
    for _ in range(random.randrange(20)):
        change(machine, random)
    then, past = machine.snapshot(), machine.past()
    quiet, other = ServiceMachine(Shelf), ServiceMachine(Shelf)
    quiet.restore(then)
    quiet_past, refill = quiet.past(), other.refill()
    undos: list[Any] = []
    room = random.choice([1, 30, 100, 10_000])
    cursor: bytes | None = b""
    while cursor is not None:
        for _ in range(random.randrange(4)):
            undos.append(change(machine, random) or [])
            past.note(undos[-1])
        for _ in range(min(len(undos), random.randrange(3))):
            undo = undos.pop()
            machine.undo(undo)
            past.forget(undo)
        chunk, following = past.read(cursor, room)
        if chunk:
            twin: tuple[bytes, bytes | None] = (b"", b"")
            while not twin[0]:
                twin = quiet_past.read(cursor, room)
            assert (chunk, following) == twin
            refill.add(chunk)
        cursor = following
    assert other.snapshot() != then or then == ServiceMachine(Shelf).snapshot()
    refill.finish()
    assert other.snapshot() == then
    change(other, random)
    other.past()


@pytest.mark.parametrize("seed", range(6))
def test_chunks_that_are_read_in_steps_are_the_same(seed, monkeypatch):
    """Replicas of earlier releases read each chunk at once, and compare the digests. Readers take turns, and the service goes on."""
    random, machine = Random(seed), ServiceMachine(Shelf)
    for _ in range(60):
        change(machine, random)
    rooms, found = (25, 150, 10_000), []
    for step in (1 << 30, 2):
        monkeypatch.setattr("stretto.services.state.snapshot_view._AT_ONCE", min(step, 64))
        monkeypatch.setattr("stretto.services.state.snapshot_view._STEP", step)
        past, cursors, chunks, waits = machine.past(), dict.fromkeys(rooms, b""), {room: [] for room in rooms}, 0
        while cursors:
            if step == 2:
                past.note(change(machine, random) or [])
            room = random.choice(list(cursors))
            chunk, cursors[room] = past.read(cursors[room], room)
            chunks[room] += [(chunk, cursors[room])] if chunk else []
            waits += not chunk
            if cursors[room] is None:
                del cursors[room]
        found.append((chunks, waits))
    assert found[0][0] == found[1][0]
    assert found[0][1] < found[1][1]


def test_invalid_cursors_and_chunks_are_refused() -> None:
    machine = ServiceMachine(Shelf)
    for cursor in (b"\xc1", b"x", msgspec.msgpack.encode(("nothing", b"")), msgspec.msgpack.encode(("map", b"\xa1x"))):
        with pytest.raises(msgspec.DecodeError):
            machine.past().read(cursor, 100)
    senseless: list[Any] = [(1, [("nothing", [])]), (2, []), (1, [("map", [("x", 1)])])]
    for chunk in (b"", b"\xc1", *map(msgspec.msgpack.encode, senseless)):
        with pytest.raises(msgspec.DecodeError):
            machine.refill().add(chunk)


def test_any_other_machine_is_copied() -> None:
    class Text(NullMachine):
        text = b"0123456789"

        def snapshot(self) -> bytes:
            return self.text

        def restore(self, snapshot: bytes) -> None:
            self.text = snapshot

    machine, other = Text(), Text()
    assert not isinstance(machine, LargeMachine)
    assert isinstance(ServiceMachine(Shelf), LargeMachine)
    past, refill = past_of(machine), refill_of(other)
    assert isinstance(past, Copy)
    assert isinstance(refill, CopyRefill)
    machine.text, other.text = b"later", b"other"
    cursor: bytes | None = b""
    chunks = []
    while cursor is not None:
        chunk, cursor = past.read(cursor, 4)
        chunks.append(chunk)
        refill.add(chunk)
    assert chunks == [b"0123", b"4567", b"89"]
    assert other.text == b"other"
    refill.finish()
    assert other.text == b"0123456789"
