"""Random schedules of several clients over three groups: they die, calls get no reply or are delayed, and ranges move meanwhile."""

from collections import Counter
from random import Random

import pytest

from stretto.core.errors import RequestTimeout
from stretto.lab.verify.anomalies import Anomaly
from stretto.services.combine import combine
from stretto.services.definition import operation, query
from stretto.transactions import TransactionalStore
from stretto.transactions.directory import Directory
from stretto.transactions.participant import Decision, Holder, Participant, Seen
from stretto.transactions.steps import Ask
from support.local_groups import World

KEYS = "amt"
GROUPS = ("first", "second", "third")


def run(seed: int, service: type = TransactionalStore) -> tuple[World, Anomaly | None]:
    """One run."""
    random = Random(seed)
    world = World(service)
    late: list[Ask] = []

    def unanswered(ask: Ask) -> RequestTimeout:
        fate = random.random()
        if fate < 0.4:
            world.perform(ask)
        elif fate < 0.8:
            late.append(ask)
        return RequestTimeout("no reply")

    for process in range(12):
        if random.random() < 0.2:
            start, stop = sorted([random.choice("abmntu"), random.choice("abmntu~")])
            world.move(start, None if stop == "~" else stop, random.choice(GROUPS), process)
        else:
            kinds = ("read", "append") if random.random() < 0.8 else ("read",)
            keys = random.sample(KEYS, random.randint(1, 3))
            world.begin(*(f"{random.choice(kinds)} {key}" for key in keys), process=process)
        for _ in range(random.randint(0, 12)):
            left = [client for client in world.clients if not client.is_over]
            if not left:
                break
            client = random.choice(left)
            chance = random.random()
            if chance < 0.02:
                world.clients.remove(client)
            elif chance < 0.05 and client.calls:
                client.act(unanswered)
            elif chance < 0.06:
                world.rest(random.choice([0.1, 61]))
            elif late and chance < 0.1:
                world.perform(late.pop(random.randrange(len(late))))
            else:
                client.act()
    return world, world.anomaly()


@pytest.mark.thorough
@pytest.mark.parametrize("seeds", [range(start, start + 100) for start in range(0, 400, 100)], ids=str)
def test_histories_are_strictly_serializable(seeds: range) -> None:
    outcomes: Counter[str] = Counter()
    for seed in seeds:
        world, anomaly = run(seed)
        assert anomaly is None, (seed, anomaly, world.history)
        outcomes.update(transaction.outcome for transaction in world.history)
    assert outcomes["ok"] > 500
    assert outcomes["failed"] > 20
    assert outcomes["unknown"] > 20


class LostLock(Participant):
    """Planted: who reads a key does not see that a prepared transaction has locked it."""

    @query
    def read_items(self, keys: list[str]) -> Holder | list[Seen]:
        """See Participant."""
        seen = super().read_items(keys)
        if isinstance(seen, list):
            return seen
        return [Seen(0, None) if item is None else Seen(item.version, item.value) for item in map(self.stored_items.get, keys)]


class EarlyDecision(Participant):
    """Planted: a transaction that is not decided yet counts as given up, and its client does not learn that."""

    @operation
    def settle_transaction(self, transaction: str, until_ns: int, give_up: bool) -> bool | None:
        """See Participant."""
        return super().settle_transaction(transaction, until_ns, False) or False


class WriteSkew(Participant):
    """Planted: what a transaction has read and does not write may have changed."""

    ordered_dicts = False

    @operation
    def prepare_transaction(self, transaction: str, decides: str, reads: dict[str, int], writes: dict[str, bytes | None]) -> Holder | int:
        """See Participant."""
        return super().prepare_transaction(transaction, decides, {key: reads[key] for key in reads if key in writes}, writes)

    @operation
    def commit_transaction(
        self, transaction: str, until_ns: int, groups: list[str], reads: dict[str, int], writes: dict[str, bytes | None]
    ) -> tuple[Holder | None, Decision | None]:
        """See Participant."""
        return super().commit_transaction(transaction, until_ns, groups, {key: reads[key] for key in reads if key in writes}, writes)


@pytest.mark.parametrize(("planted", "kind"), [(LostLock, "G2"), (EarlyDecision, "G1a"), (WriteSkew, "G2")])
@pytest.mark.thorough
def test_planted_bugs_are_found(planted: type[Participant], kind: str) -> None:
    service = combine(Directory, planted)
    assert any(anomaly.kind == kind for seed in range(300) if (anomaly := run(seed, service)[1]) is not None)
