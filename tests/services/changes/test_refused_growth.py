"""During a memory alarm, a service refuses exactly the operations that grow its state."""

from contextlib import suppress

import pytest

from stretto import Cell, List, Map, OutOfMemory, Service, SortedSet, combine, operation
from stretto.apps.kv import KeyValueStore
from stretto.batteries import Locks, Queues, RateLimits, Records, locks
from stretto.core.state_machine import OUT_OF_MEMORY
from stretto.services.changes.growth import growth_of, size_of
from stretto.services.codec import ServiceCodec
from stretto.services.service import newest
from stretto.transactions.participant import Participant, Piece


def start(service):
    machine, codec = newest(service), ServiceCodec(service)
    return machine, lambda method, *arguments: codec.decode(method, machine.execute(codec.encode(method, arguments), 1, 0)[0])


class Shuffler(Service):
    def __init__(self) -> None:
        self.map, self.set, self.list, self.cell = Map[int, bytes](), SortedSet[int](), List[bytes](), Cell[tuple[bytes, ...]](())

    @operation
    def shuffle(self) -> None:
        for _ in range(8):
            key, value = self.random.randint(-3, 3), bytes(self.random.randrange(50))
            change, *arguments = self.random.choice(
                [
                    *((method, key, value) for method in (self.map.__setitem__, self.list.__setitem__, self.list.insert) * 3),
                    *((method, key) for method in (self.map.pop, self.list.pop, self.set.add, self.set.discard) * 2),
                    *((container.clear,) for container in (self.map, self.set, self.list)),
                    (self.list.extend, [value, value]),
                    (setattr, self.cell, "value", (value,) * key),
                ]
            )
            with suppress(LookupError):
                change(*arguments)

    def size(self):
        pairs = [*self.map.state(), *((member, None) for member in self.set)]
        return sum(map(size_of, [*self.list, self.cell.value, *(part for pair in pairs for part in pair)]))


def test_growth_equals_the_change_of_the_whole_size():
    machine, call = newest(Shuffler), ServiceCodec(Shuffler).encode("shuffle")
    for seed in range(500):
        before = machine.service.size()
        _, undo = machine.execute(call, 0, seed)
        assert growth_of((undo or [])[::-1]) == machine.service.size() - before, seed


def test_only_growing_operations_of_a_batch_fail():
    machine, call = start(KeyValueStore)
    call("put", b"a", b"12")
    call("put", b"b", b"12")
    machine.set_memory_alarm(True)
    calls = [("put", (b"a", b"34")), ("append", (b"a", b"5")), ("put", (b"", b"")), ("delete", (b"b",))]
    results = []
    machine.execute_all([ServiceCodec(KeyValueStore).encode(*each) for each in calls], 1, 0, results, [], None)
    assert [result == OUT_OF_MEMORY for result in results] == [False, True, True, False]
    assert call("scan") == [(b"a", b"34")]


def test_queue_can_be_drained():
    machine, call = start(Queues)
    call("put_job", "mail", b"x")
    machine.events.clear()
    machine.set_memory_alarm(True)
    job = call("take_job", "mail", 1_000)
    with pytest.raises(OutOfMemory, match="delete data or raise the limit"):
        call("put_job", "mail", b"y")
    assert not machine.events
    assert call("return_job", job.number, job.attempt, 1_000)
    assert call("finish_job", job.number, job.attempt)


def test_lock_can_be_renewed_and_released():
    machine, call = start(Locks)
    token, _ = call("acquire_lock", "a", 100)
    machine.set_memory_alarm(True)
    assert call("renew_lock", "a", token, 86_400_000)
    assert call("release_lock", "a", token)


def test_transactions_can_finish_and_delete():
    machine, call = start(Participant)
    call("take_range", Piece(1, "", None))
    until_ns = call("prepare_transaction", "first", "other", {}, {"a": b"value"})
    machine.set_memory_alarm(True)
    with pytest.raises(OutOfMemory):
        call("prepare_transaction", "second", "other", {}, {"b": b"value"})
    assert call("settle_transaction", "third", until_ns, True) is False
    call("finish_transaction", "first", True)
    assert call("read_items", ["a"])[0].value == b"value"
    call("prepare_transaction", "fourth", "other", {}, {"a": None})
    call("finish_transaction", "fourth", True)
    assert call("read_items", ["a"])[0].value is None


Shop = combine(Queues, Records, RateLimits, Locks)


@pytest.mark.parametrize(("cluster_version", "left"), [(1, (310, 10, 10)), (2, (300, 0, 0))])
def test_refused_calls_remove_expired_items_behind_live_ones(cluster_version, left):
    machine, call = start(Shop)
    for number in range(300):
        call("write_record", f"a{number}", b"")
    for number in range(10):
        call("write_record", f"b{number}", b"", None, 100)
        call("take_tokens", f"b{number}", 1, 100)
        call("acquire_lock", f"b{number}", 100)
    machine.set_cluster_version(cluster_version)
    machine.set_memory_alarm(True)
    shop, before = machine.service, machine.snapshot()
    outcomes = [machine.execute(ServiceCodec(Shop).encode("put_job", ("mail", b"x")), 10**9, 0) for _ in range(3)]
    assert (len(shop.records), len(shop.buckets), len(shop.lock_leases)) == left
    assert not shop.jobs_ready
    for result, undo in reversed(outcomes):
        assert result == OUT_OF_MEMORY
        machine.undo(undo)
    assert machine.snapshot() == before


class Guarded(Locks):
    def __init__(self) -> None:
        super().__init__()
        self.notes = List[str]()

    @operation
    def lock_and_note(self) -> None:
        self.acquire_lock("notes", 100)
        self.notes.append("")


def test_alarm_admits_a_bounded_number_of_small_leases_and_nothing_beside_them(monkeypatch):
    monkeypatch.setattr(locks, "_MAX_ALARM_LEASES", 40)
    machine, call = start(Guarded)
    machine.set_memory_alarm(True)
    for refused in ("lock_and_note",), ("acquire_lock", "x" * 600, 100):
        with pytest.raises(OutOfMemory):
            call(*refused)
    assert all(call("acquire_lock", f"customer {number}", 100)[0] for number in range(40))
    with pytest.raises(OutOfMemory):
        call("acquire_lock", "one more", 100)


def test_alarm_refuses_every_new_lease_at_cluster_version_1():
    machine, call = start(Locks)
    machine.set_cluster_version(1)
    machine.set_memory_alarm(True)
    with pytest.raises(OutOfMemory):
        call("acquire_lock", "a", 100)
