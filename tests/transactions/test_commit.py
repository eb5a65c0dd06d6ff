"""The commit over three groups, with a client that ends at each of its steps, and with others that come between any two of them."""

from dataclasses import field, make_dataclass
from itertools import count, permutations
from typing import Any

import pytest

from stretto.core.errors import RequestTimeout
from stretto.transactions import BadTransaction, Conflict
from stretto.transactions.participant import LASTS_NS
from stretto.transactions.steps import Ask
from stretto.transactions.transaction import Draft
from support.local_groups import Client, World

WRITES = ("append a", "append m", "append t")


def test_a_transaction_over_three_groups_leaves_nothing_behind() -> None:
    world = World()
    world.finish(world.begin(*WRITES, process=1))
    assert [transaction.outcome for transaction in world.history] == ["ok"]
    assert world.leftovers() == {}
    assert world.anomaly() is None


def acted(world: World, steps: int) -> bool:
    """Let the first client make so many steps, and then what it does in the background. Returns whether there are more."""
    for _ in range(steps):
        left = [client for client in world.clients if not client.is_over]
        if left:
            left[0].act()
    return not all(client.is_over for client in world.clients)


@pytest.mark.thorough
def test_a_client_may_die_at_each_step() -> None:
    """The others go on, and find all of its writes or none."""
    for steps in count():
        world = World()
        world.begin(*WRITES, process=1)
        if not acted(world, steps):
            break
        world.clients.clear()
        world.finish(world.begin("read m", "read a", "read t", process=2))
        [*_, read] = world.history
        assert {str(step).endswith("[]") for step in read.steps} in ({True}, {False}), (steps, read)
        assert world.anomaly() is None, steps
        world.rest(2 * LASTS_NS / 1e9)
        for _ in range(3):  # each commit finishes an old one
            world.finish(world.begin(*WRITES, process=3))
        assert world.leftovers() == {}, steps
    assert steps >= 9


@pytest.mark.thorough
@pytest.mark.parametrize("fate", ["never done", "done", "done later", "done at the end"])
def test_each_call_may_get_no_reply(fate: str) -> None:
    """The outcome reported to the client is still correct."""
    for steps in count():
        world = World()
        world.begin(*WRITES, process=1)
        acted(world, steps)
        caller = next((client for client in world.clients if client.calls), None)
        if caller is None:
            break
        late: list[Ask] = []

        def unanswered(ask: Ask, world: World = world, late: list[Ask] = late) -> RequestTimeout:
            if fate == "done":
                world.perform(ask)
            elif fate != "never done":
                late.append(ask)
            return RequestTimeout("no reply")

        caller.act(unanswered)
        if fate == "done later":
            acted(world, 3)
            world.perform(late.pop())
        world.finish()
        for ask in late:
            world.perform(ask)
        assert world.anomaly() is None, (steps, world.history)
    assert steps >= 9


@pytest.mark.thorough
@pytest.mark.parametrize(
    "others",
    [
        [("append a", "append m")],
        [("read a", "read m")],
        [("read a", "append m")],
        [("append m", "append a", "read t")],
        [("read t", "append a"), ("read a", "read t")],
    ],
    ids=lambda others: "; ".join(", ".join(steps) for steps in others),
)
def test_interleaved_clients(others: list[tuple[str, ...]]) -> None:
    """One client makes its steps; after each number of them, the others make each number of theirs."""
    steps = 0
    for steps in count():
        for others_steps in range(14):
            world = World()
            world.begin("read m", "append a", "append t", process=1)
            if not acted(world, steps):
                break
            for process, transaction in enumerate(others, 2):
                client = world.begin(*transaction, process=process)
                for _ in range(others_steps):
                    client.act()
            world.finish()
            assert world.anomaly() is None, (steps, others_steps, world.history)
        else:
            continue
        break
    assert steps >= 9


def test_a_key_that_came_and_went_between_two_reads_is_noticed() -> None:
    world = World()
    reader, writer, other = (Draft(world.coordinator(seed)) for seed in range(3))
    world.run(reader._read(["a"]))
    writer["a"] = writer["m"] = 1
    world.run(writer._end())
    del other["a"]
    world.run(other._end())
    world.run(reader._read(["m"]))
    assert (reader._known("a", None), reader._known("m", None)) == (None, 1)
    with pytest.raises(Conflict):
        world.run(reader._end())


def test_committed_transaction_is_not_reported_as_aborted() -> None:
    """The reply to the commit was lost.

    Before its client asks again, others finish the transaction, and somebody who met its lock in a group whose clock is ahead gives it up.
    """
    first, second, third = World().groups.values()
    second.advance(30)
    until_ns = first.prepare_transaction("it", "third", {}, {"a": b"1"})
    later_ns = second.prepare_transaction("it", "third", {}, {"m": b"1"})
    third.commit_transaction("it", until_ns, ["first", "second"], {}, {"t": b"1"})
    third.advance(LASTS_NS / 1e9 + 1)
    _, unfinished = third.commit_transaction("another", 0, [], {}, {"u": b"1"})
    assert unfinished.transaction == "it"
    for group in (first, second):
        group.finish_transaction("it", True)
    third.forget_transaction("it")
    third.settle_transaction("it", later_ns, True)
    assert third.settle_transaction("it", until_ns, True) is None


@pytest.mark.parametrize("key", ["\ud800", "a" * 501, b"a"])
def test_invalid_key_is_refused(key: Any) -> None:
    draft = Draft(World().coordinator(1))
    with pytest.raises(BadTransaction, match="is not a valid key; a key is Unicode text of at most 500 characters"):
        draft[key] = 1
    with pytest.raises(BadTransaction):
        list(draft._read([key]))


def test_a_dataclass_is_stored_with_the_defaults_that_only_its_class_has():
    refund = make_dataclass("Refund", [("amount", int), ("kind", str, field(default="refund", init=False))])
    draft = Draft(World().coordinator(1))
    draft["key"] = [refund(5)]
    assert draft._known("key", None) == [{"amount": 5, "kind": "refund"}]


@pytest.mark.thorough
def test_several_clients_may_begin_a_new_store_and_one_may_die() -> None:
    for steps in range(20):
        for dies in (False, True):
            world = World(is_spread=False)
            first = Client(world, world.coordinator(1).read_places())
            for _ in range(steps):
                first.act()
            second = Client(world, world.coordinator(2).read_places())
            world.finish(second, *([] if dies else [first]))
            assert world.anomaly() is None
            assert dies or world.groups["first"].read_places().ranges == (("", "first"), ("m", "second"), ("t", "third"))


@pytest.mark.parametrize("hours", list(permutations(range(3))))
def test_groups_whose_times_are_hours_apart_commit(hours):
    world = World()
    for group, ahead in zip(world.groups.values(), hours, strict=True):
        group.advance(3_600 * ahead)
    world.finish(world.begin(*WRITES, process=1))
    assert world.history[-1].outcome == "ok"
    assert world.anomaly() is None


def test_a_move_outlasts_the_locks_of_many_dead_clients():
    world = World()
    for number in range(30):
        client = world.begin(f"append a{number}", f"append m{number}", process=number)
        while not any(ask.method.__name__ == "commit_transaction" for _, ask in client.calls):
            client.act()
    world.clients.clear()
    assert sum(len(group.read_holdings().prepared) for group in world.groups.values()) == 30
    for start, stop in (("a", "b"), ("m", "n")):
        world.run(world.coordinator(99).move(start, stop, "third"))
    assert world.now_s < 45
    assert world.anomaly() is None


def test_repair_finishes_what_a_client_has_left_after_its_commit():
    """Backups of all groups have all of the transaction then, whichever of them are restored."""
    world = World()
    client = world.begin(*WRITES, process=1)
    while not any(ask.method.__name__ == "finish_transaction" for _, ask in client.calls):
        client.act()
    world.clients.clear()
    assert any(group.read_holdings().prepared for group in world.groups.values())
    world.run(world.coordinator(2).repair())
    assert not any(group.read_holdings().prepared for group in world.groups.values())
    world.finish(world.begin("read a", "read m", "read t", process=3))
    assert not any(str(step).endswith("[]") for step in world.history[-1].steps)
