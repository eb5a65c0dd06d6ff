"""A group is re-created, from a backup or empty: the store says so, and repair loses nothing that another group has."""

from contextlib import suppress
from enum import Enum
from random import Random

import pytest

from stretto.core.errors import ClusterReset, ConfigurationError, NotActive, StrettoError
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.transactions import Conflict, GroupReset, MendedRange, TransactionalStore, participant
from stretto.transactions.coordinator import Coordinator
from stretto.transactions.ranges import hashed
from stretto.transactions.transaction import Draft
from support.local_groups import SPLITS, Client, World
from support.repairable_groups import Groups, run_until

KEYS = "abmntu"


@pytest.fixture
def groups():
    made = Groups()
    made.write(a=1, b=1, m=1, t=1)
    return made


@pytest.mark.parametrize(
    ("lost", "values", "ranges"),
    [
        ("first", [1, 2, 2], [("", "b", "first", "backup"), ("b", "c", "second", "now"), ("c", "m", "first", "backup")]),
        ("second", [2, 1, 1], [("", "b", "first", "now"), ("b", "c", "first", "move"), ("c", "m", "first", "now")]),
    ],
)
def test_a_group_begins_with_its_backup_after_a_range_has_moved(groups, lost, values, ranges):
    backup = groups.backup(lost)
    groups.shift("b", "second")
    groups.write(a=2, b=2, m=2)
    groups.lose(lost, backup)
    for attempt in (lambda: groups.read("b"), lambda: groups.write(b=3), lambda: groups.shift("m", "third")):
        with pytest.raises(GroupReset, match=r"has begun again with a backup.*stretto store mend"):
            attempt()
    assert groups.repair().ranges[:3] == tuple(MendedRange(*part) for part in ranges)
    for target in ("second", "first", "third", "second"):
        assert groups.read("a", "b", "m") == values
        groups.shift("b", target)
        assert groups.owners("b") == [target]


@pytest.mark.parametrize(("earlier", "later"), [("second", "third"), ("third", "second")])
def test_of_two_backups_the_one_after_the_move_wins(groups, earlier, later):
    groups.shift("b", earlier)
    before = groups.backup(earlier)
    groups.shift("b", later)
    groups.write(b=2)
    groups.lose(later, groups.backup(later))
    groups.lose(earlier, before)
    groups.repair()
    assert (groups.owners("b"), groups.read("b")) == ([later], [2])


def test_a_healthy_group_wins_against_a_backup_of_a_history_that_was_given_up(groups):
    """If all groups go back, none remembers the last generation, so the next may be a lower one."""
    before = {name: groups.backup(name) for name in groups.groups}
    groups.repair()
    groups.shift("b", "second")
    given_up = groups.backup("second")
    for name, backup in before.items():
        groups.lose(name, backup)
    groups.repair()
    groups.write(b=2)
    groups.lose("second", given_up)
    groups.repair()
    assert (groups.owners("b"), groups.read("b")) == (["first"], [2])


def test_every_call_of_a_restored_group_is_refused_but_those_that_repair(groups):
    groups.lose("first", groups.backup("first"))
    calls = {
        "read_places": (),
        "begin_move": ("a", "b", "second"),
        "end_move": (1, None),
        "read_items": (["a"],),
        "prepare_transaction": ("t", "second", {}, {}),
        "commit_transaction": ("t", 0, [], {}, {}),
        "settle_transaction": ("t", 0, True),
        "finish_transaction": ("t", True),
        "forget_transaction": ("t",),
        "give_range": (9, "a", "b"),
        "take_range": (participant.Piece(9, "a", "b"),),
    }
    assert calls.keys() == {name for name, method in ServiceCodec(TransactionalStore).methods.items() if method.since == 1}
    for name, arguments in calls.items():
        with pytest.raises(GroupReset):
            getattr(groups.groups["first"], name)(*arguments)


def test_a_group_that_began_empty_is_noticed_at_once(groups):
    groups.shift("b", "second")
    groups.lose("third")
    for attempt in (lambda: groups.take(groups.writing(t=2), max_steps=20), lambda: groups.shift("t", "first")):
        with pytest.raises(GroupReset, match="lacks keys that the map gives it"):
            attempt()
    assert groups.repair().ranges[-1] == MendedRange("t", None, "third", "empty")
    groups.write(u=2)
    assert groups.read("a", "m", "t", "u") == [1, 1, None, 2]


@pytest.mark.parametrize("splits", [SPLITS, None])
def test_lost_map_is_not_recreated_over_groups_that_have_keys(splits):
    groups, keys = Groups(splits), [f"{letter}{number}" for letter in KEYS for number in range(5)]
    groups.write(**dict.fromkeys(keys, 1))
    kept = 30 - len(groups.groups["first"]._machine.service.stored_items)
    groups.lose("first")
    with pytest.raises(GroupReset, match="'first' has lost the map"):
        groups.read("t")
    groups.splits = SPLITS if splits is None else None  # the keys show how the store is spread, whatever the client says
    groups.repair()
    assert 0 < groups.read(*keys).count(1) == kept


def test_a_map_that_went_back_unnoticed_moves_nothing(groups):
    """As when all disks of its group are taken from snapshots. The target would take the move for one that it knows, and drop the keys."""
    older = groups.backup("first")
    for target in ("second", "first") * 3:
        groups.shift("b", target)
    groups.groups["first"]._machine.restore(older)
    with pytest.raises(GroupReset, match="an older one than 'second' knows"):
        groups.shift("b", "second")
    groups.repair()
    groups.shift("b", "second")
    assert groups.read("b") == [1]


def test_a_transaction_that_was_decided_is_finished_and_another_is_given_up(groups):
    decided = groups.writing(m=2, n=2, t=2)  # the second group decides
    replies = None
    while (step := decided.send(replies))[0].method.__name__ != "finish_transaction":
        replies = [groups.perform(ask) for ask in step]
    paused = groups.writing(o=3, p=3, u=3)
    replies = None
    while (step := paused.send(replies))[0].method.__name__ != "commit_transaction":
        replies = [groups.perform(ask) for ask in step]
    groups.lose("first", groups.backup("first"))
    assert groups.repair().given_up == 1
    with pytest.raises(Conflict):
        groups.take(paused, replies=[groups.perform(ask) for ask in step])
    assert groups.read("m", "t", "o", "u") == [2, 2, None, None]


def test_a_value_that_was_lost_does_not_lend_its_version_to_a_later_one(groups):
    backup = groups.backup("second")
    for value in range(3):
        groups.write(m=value)
    draft = Draft(groups.client())
    groups.take(draft._read(["m"]))
    groups.lose("second", backup)
    groups.repair()
    for _ in range(4):
        groups.write(m="other")
        with pytest.raises(Conflict):
            groups.take(groups.client().commit(draft._reads, {"m": None}))


def test_an_earlier_client_that_repairs_is_fenced_off(groups):
    backup = groups.backup("first")
    groups.shift("b", "second")
    groups.lose("first", backup)
    slow, replies = groups.client().repair(lost=True), None
    while (step := slow.send(replies))[0].method.__name__ != "drop_range":
        replies = [groups.perform(ask) for ask in step]
    groups.repair()
    groups.shift("b", "first")
    with pytest.raises(GroupReset, match="stopped halfway: another client has started a repair"):
        groups.take(slow, replies=[groups.perform(ask) for ask in step])
    assert groups.read("b") == [1]


def test_a_large_range_is_dropped_in_chunks(groups, monkeypatch):
    monkeypatch.setattr(participant, "_MAX_DROPPED", 3)
    groups.write(**{f"b{number}": 1 for number in range(10)})
    backup = groups.backup("first")
    groups.shift("b", "second")
    groups.lose("first", backup)
    groups.repair()
    assert list(groups.groups["first"]._machine.service.stored_items) == ["a"]


@pytest.mark.parametrize(
    ("names", "reason"), [(("second", "first", "third"), "'first' has the map of the store"), (("first", "second"), "a group 'third'")]
)
def test_nothing_is_frozen_if_the_groups_are_named_wrongly(groups, names, reason):
    with pytest.raises(ConfigurationError, match=reason):
        groups.take(Coordinator(names, None, Random(0)).repair())
    assert groups.read("a", "m", "t") == [1, 1, 1]


def test_an_empty_group_stands_in_for_a_retired_one_that_a_restored_map_names(groups):
    backup = groups.backup("first")
    groups.take(groups.client().move("t", None, "second"))
    groups.repair()
    groups.write(t=2)
    groups.lose("first", backup)
    with pytest.raises(ConfigurationError, match="create an empty one"):
        groups.take(Coordinator(("first", "second"), None, Random(0)).repair())
    groups.lose("third")
    assert "third" not in {part.group for part in groups.take(groups.client().repair()).ranges}
    assert groups.read("a", "m", "t") == [1, 1, 2]


class OwnUpgrade(TransactionalStore):
    def upgrade(self, old):
        """Does not call that of its base."""


@pytest.mark.parametrize("service", [TransactionalStore, OwnUpgrade])
def test_groups_of_the_first_version_work_and_their_backups_are_repaired(service):
    groups = Groups(service=service)
    first_version = ServiceMachine(TransactionalStore).snapshot()
    for group in groups.groups.values():
        group._machine.restore(first_version)
    groups.write(a=1, b=1)
    backup = groups.backup("first")
    groups.shift("b", "second")
    groups.write(b=2)
    with pytest.raises(StrettoError, match="still runs version 1"):
        groups.repair()
    with pytest.raises(NotActive):
        groups.groups["first"].read_holdings()
    groups.lose("first", backup)
    for group in groups.groups.values():
        group._machine.change_version(2, 0, 0)
    with pytest.raises(GroupReset):
        groups.read("b")
    groups.repair()
    assert groups.read("a", "b") == [1, 2]


def walk(seed):
    """Writes, moves that stop half-way, backups, losses, and clients that die while they repair."""
    random, groups = Random(seed), Groups()
    names = list(groups.groups)
    backups = {name: [groups.backup(name)] for name in names}
    safe = {}  # the values that must be there
    for value in range(random.randrange(5, 40)):
        kind, key, name = random.random(), random.choice(KEYS), random.choice(names)
        if kind < 0.3:
            groups.write(**{key: value})
            safe[key] = value
        elif kind < 0.65:
            groups.shift(key, name, max_steps=random.randrange(5, 14))
        elif kind < 0.8:
            backups[name].append(groups.backup(name))
        else:
            while True:
                for lost in random.sample(names, random.choice([1, 1, 1, 2, 3])):
                    others = [groups.groups[other].read_holdings() for other in names if other != lost]
                    safe = {key: last for key, last in safe.items() if any(held.owns(key) and not held.is_restored for held in others)}
                    groups.lose(lost, random.choice([None, *backups[lost]]))
                for _ in range(random.randrange(3)):
                    groups.repair(max_steps=random.randrange(40))
                    backups[name].append(groups.backup(name))
                    with suppress(GroupReset):
                        assert key not in safe or groups.read(key) == [safe[key]], f"walk({seed})"
                if random.random() < 0.8:
                    break
            groups.repair()
            places = groups.groups["first"].read_places()
            for key in KEYS:
                assert groups.owners(key) == [[owner for bound, owner in places.ranges if bound <= key][-1]], f"walk({seed})"
            assert groups.read(*safe) == list(safe.values()), f"walk({seed})"
            safe = dict(zip(KEYS, groups.read(*KEYS), strict=True))
    assert groups.read(*safe) == list(safe.values()), f"walk({seed})"


@pytest.mark.thorough
@pytest.mark.parametrize("seeds", [range(30), pytest.param(range(30, 600), marks=pytest.mark.thorough)], ids=["some", "many"])
def test_data_of_a_healthy_group_survives_any_losses_and_repairs(seeds):
    for seed in seeds:
        walk(seed)


def test_a_dry_run_changes_nothing(groups):
    groups.lose("second")
    before = [groups.backup(name) for name in groups.groups]
    planned = groups.take(groups.client().repair(dry_run=True))
    assert [groups.backup(name) for name in groups.groups] == before
    assert planned == groups.repair()


def test_the_keys_of_a_group_that_a_repair_left_out_are_not_dropped_by_the_next(groups):
    groups.lose("first")
    forgetful = Coordinator(["first", "second"], None, Random(0))
    with pytest.raises(StrettoError, match="nothing was changed, because no group owns some keys"):
        groups.take(forgetful.repair())
    groups.take(forgetful.repair(lost=True))
    with pytest.raises(GroupReset, match="the last repair has left out the group 'third'"):
        groups.read("t")
    with pytest.raises(StrettoError, match="has left out the group 'third', and 'first' has its keys"):
        groups.repair()
    groups.lose("first", groups.backup("first"))
    groups.repair()
    assert groups.read("m", "t") == [1, 1]


def test_groups_whose_names_are_swapped_are_not_repaired(groups):
    groups.groups["second"], groups.groups["third"] = groups.groups["third"], groups.groups["second"]
    with pytest.raises(GroupReset, match="stands for another group"):
        groups.read("m")
    with pytest.raises(ConfigurationError, match="named 'third' here is the group 'second'"):
        groups.repair()
    groups.groups["second"], groups.groups["third"] = groups.groups["third"], groups.groups["second"]
    assert groups.read("a", "m", "t") == [1, 1, 1]


def test_a_group_that_was_a_store_of_its_own_gets_no_range(groups):
    """It would own all keys of that store too, and no repair could tell them from those of this one."""
    groups.shift("t", "second")
    groups.take(groups.client().move("t", None, "second"))
    groups.lose("third")
    groups.take(Coordinator(["third"], None, Random(0)).read_places())
    with pytest.raises(ConfigurationError, match="'third' has the map of a store"):
        groups.shift("b", "third")
    groups.lose("third")
    groups.shift("b", "third")
    assert groups.read("a", "b", "m", "t") == [1, 1, 1, 1]


@pytest.mark.parametrize("lost", ["second", "third"])
def test_a_backup_has_its_part_of_every_transaction_that_was_acknowledged(groups, lost):
    client = Client(groups, groups.writing(a=2, b=2, m=2, t=2))
    while not client.is_over:
        client.act()
    backup = groups.backup(lost)
    groups.finish()
    assert groups.leftovers() == {}
    groups.lose(lost, backup)
    groups.repair()
    assert groups.read("a", "m", "t") == [2, 2, 2]


def test_a_client_that_was_connected_before_the_restore_repairs_at_once(groups, monkeypatch):
    """Its first operation in each restored group ends with ClusterReset. Queries need no session."""

    def perform(ask):
        if ask.group in previous and not ask.method.__stretto_mark__.is_query:
            previous.remove(ask.group)
            return ClusterReset("the cluster was re-created")
        return World.perform(groups, ask)

    previous = set(groups.groups)
    for name in previous:
        groups.lose(name, groups.backup(name))
    monkeypatch.setattr(groups, "perform", perform)
    assert {part.as_of for part in groups.repair().ranges} == {"backup"}
    assert groups.read("a", "m", "t") == [1, 1, 1]


@pytest.mark.parametrize("splits", [SPLITS, None])
def test_repair_without_map_and_keys_needs_by_hash(splits):
    """The command knows no splits, and running clients go on placing keys as before."""
    groups = Groups(splits)
    running = groups.client()
    groups.take(running.read_places())
    groups.lose("first")
    groups.splits = None
    with pytest.raises(ConfigurationError, match="nothing was changed: the map is lost"):
        groups.repair()
    groups.take(groups.client().repair(lost=True, by_hash=splits is None))
    groups.take(running.commit({}, {"t": b"\x01"}))
    assert groups.read("t") == [1]


@pytest.mark.parametrize("plain", [[], ["m"]])
def test_a_store_with_keys_of_an_enum_stays_spread_by_hashes_without_its_map(plain):
    groups = Groups(None)
    keys = [*Enum("Key", {name.upper(): name for name in "ac"}, type=str), *plain]
    groups.take(groups.client().move("", None, "second"))
    groups.take(groups.client().move(hashed("m"), hashed("m") + "\0", "third"))
    groups.take(groups.client().commit({}, dict.fromkeys(keys, b"\x01")))
    groups.lose("first")
    groups.take(groups.client().repair(lost=True, by_hash=None if plain else True))
    assert groups.read(*keys) == [1] * len(keys)


def test_keys_that_look_hashed_stay_in_ranges_if_by_hash_is_false(groups):
    groups.take(groups.client().move("", None, "second"))
    groups.write(**{hashed("m"): 7})
    groups.lose("first")
    groups.take(groups.client().repair(lost=True, by_hash=False))
    assert groups.read(hashed("m")) == [7]


@pytest.mark.parametrize("by_hash", [None, True])
def test_groups_of_stores_that_are_spread_in_different_ways_are_not_repaired_together(groups, by_hash):
    by_range = groups.backup("first")
    other = Groups(None)
    other.write(**dict.fromkeys(KEYS, 1))
    other.lose("first", by_range)
    with pytest.raises(ConfigurationError, match=r"by hash according to the keys of '\w+', but not according to the map"):
        other.take(other.client().repair(lost=True, by_hash=by_hash))


def test_a_key_of_eight_zeros_is_not_taken_for_the_hash_of_the_empty_key(groups):
    groups.take(groups.client().move("", None, "second"))
    groups.write(**{"00000000": 7})
    groups.lose("first")
    groups.repair()
    assert groups.read("00000000") == [7]


def test_a_version_is_not_given_again_if_all_groups_go_back_twice(groups):
    def go_back_and_write(value):
        for name, backup in backups.items():
            groups.lose(name, backup)
        groups.repair()
        groups.write(m=value)

    backups = {name: groups.backup(name) for name in groups.groups}
    go_back_and_write(2)
    draft = Draft(groups.client())
    groups.take(draft._read(["m"]))
    go_back_and_write(3)
    with pytest.raises(Conflict):
        groups.take(groups.client().commit(draft._reads, {"m": None}))


def test_a_group_that_was_left_out_is_noticed_if_the_backups_are_older_than_its_last_repair(groups):
    groups.take(groups.client().move("t", None, "second"))
    backups = {name: groups.backup(name) for name in ("first", "second")}
    groups.repair()
    groups.shift("t", "third")
    for name, backup in backups.items():
        groups.lose(name, backup)
    groups.take(Coordinator(backups, None, Random(0)).repair())
    with pytest.raises(GroupReset, match="has left out the group 'third'"):
        groups.read("t")


def test_a_group_that_was_added_after_a_repair_remembers_its_generation(groups):
    groups.take(groups.client().move("t", None, "second"))
    backups = {name: groups.backup(name) for name in ("first", "second")}
    previous = groups.repair().generation
    groups.lose("third")
    groups.shift("t", "third")
    for name, backup in backups.items():
        groups.lose(name, backup)
    assert groups.repair().generation > previous


def test_a_move_goes_on_with_a_chunk_that_a_repair_has_put_back(groups):
    moving = groups.move("b", "c", "third", process=1)
    run_until(moving, "take_range")
    groups.repair()
    groups.finish()
    assert (groups.owners("b"), groups.read("b")) == (["third"], [1])


def test_a_chunk_that_shrinks_is_not_taken_for_lost_keys(groups, monkeypatch):
    monkeypatch.setattr(participant, "_MAX_MOVED", 2)
    first = groups.groups["first"]
    first.prepare_transaction("it", "second", {}, {"aa": b"\x01"})
    moving = Client(groups, groups.client().move("a", "c", "third"))
    run_until(moving, "give_range")
    moving.act()
    checking = Client(groups, groups.client()._check_as_on_map("first"))
    checking.act()
    first.finish_transaction("it", True)
    run_until(moving, "end_move")
    moving.act()
    groups.finish(checking)


def test_a_group_that_began_empty_during_a_move_gives_away_nothing_that_it_lost(groups):
    def until_given(steps, replies=None):
        while True:
            step = steps.send(replies)
            if step[0].method.__name__ == "take_range":
                return
            replies = [groups.perform(ask) for ask in step]

    backup = groups.backup("second")
    until_given(groups.client().move("b", "m", "second"))
    groups.lose("second")
    with pytest.raises(GroupReset):
        groups.take(groups.client().move("", None, "first"))
    groups.lose("second", backup)
    groups.repair()
    assert groups.read("m") == [1]


def test_repair_does_not_choose_between_two_running_groups_that_own_a_key(groups, monkeypatch):
    """An earlier release does not notice that the map is lost, and spreads the store again."""
    groups.shift("b", "second")
    groups.lose("first")
    with monkeypatch.context() as earlier:
        earlier.setattr("stretto.transactions.coordinator._holdings", lambda group: iter(()))
        groups.write(b=7)
    with pytest.raises(StrettoError, match=r"re-created without .* its keys from 'b' on too; nothing was changed"):
        groups.repair()
    groups.lose("second", groups.backup("second"))
    groups.repair()
    assert groups.read("b") == [7]


def test_last_remaining_group_does_not_redistribute_its_keys(groups):
    """Without splits, that would be by hash, and hide them all."""
    groups.write(a=1, t=2)
    groups.take(groups.client().move("", None, "second"))
    groups.repair()
    groups.groups, groups.splits = {"second": groups.groups["second"]}, None
    with pytest.raises(GroupReset, match="'second' has lost the map"):
        groups.read("a")
    groups.take(groups.client().repair())
    assert groups.read("a", "t") == [1, 2]


@pytest.mark.parametrize("moving_steps", range(1, 8))
def test_a_move_during_a_repair_does_not_say_that_the_map_is_lost(groups, moving_steps):
    moving, replies = groups.client().move("b", "c", "second"), None
    for _ in range(moving_steps):
        replies = [groups.perform(ask) for ask in moving.send(replies)]
    repairer, told = groups.client().repair(), None
    while (step := repairer.send(told))[0].method.__name__ != "open_places":
        told = [groups.perform(ask) for ask in step]
    with pytest.raises(GroupReset, match="the store is being mended"):
        groups.take(moving, replies=replies)
