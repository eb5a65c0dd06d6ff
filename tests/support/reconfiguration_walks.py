"""Random schedules of membership changes, calls and faults."""

import os
from collections.abc import Sequence
from random import Random
from typing import cast

from epochs import MS, OPERATOR, Epochs, NextStage, order

from stretto import Cell, Service, operation, query
from stretto.catalog import protocol
from stretto.core.errors import StrettoError
from stretto.core.membership import HostPort
from stretto.core.node import Client
from stretto.core.protocol import Start
from stretto.replication.messages import NewEpoch, Reconfigure
from stretto.replication.replica import Replica
from stretto.services.codec import ServiceCodec
from stretto.services.service import newest
from stretto.testing.stage import CLIENT_BASE, Stage

WALKS = int(os.environ.get("STRETTO_WALKS", "2"))
"""How many schedules there are for each case."""
STEPS = 2_500


class Sum(Service):
    """A number that only grows."""

    def __init__(self) -> None:
        self.number = Cell[int](0)

    @operation
    def add(self) -> int:
        self.number.value += 1
        return self.number.value

    @query
    def read(self) -> int:
        return self.number.value


CODEC = ServiceCodec(Sum)
ADD = CODEC.encode("add", ())


def places(numbers: Sequence[int]) -> tuple[HostPort, ...]:
    return tuple(("127.0.0.1", 7_000 + number) for number in numbers)


class Walk:
    """One schedule. `plan`: the members, one after the other."""

    def __init__(self, name: str, plan: Sequence[Sequence[int]], seed: int, durable: bool) -> None:
        self.random = Random(f"{name}/{plan}/{seed}")
        self.durable = durable
        self.epochs = Epochs(protocol(name), len(plan[0]), lambda: newest(Sum), durable=durable)
        self.plan = [places(members) for members in plan]
        self.clients = [self.epochs.client() for _ in range(2)]
        self.open: dict[Client, tuple[int, int]] = {}
        self.least = 0
        self.seen: set[int] = set()
        self.lost: HostPort | None = None
        for client in self.clients:
            self.epochs.last.call(client, ADD)
            self.least += 1
        self.epochs.run(100 * MS)
        self.seen = set(range(1, self.least + 1))
        self.former = len(self.epochs.last.results)

    # Calls

    def call(self) -> None:
        """Let a client call that waits for nothing."""
        idle = [client for client in self.clients if client not in self.open]
        if idle:
            client = self.random.choice(idle)
            address = next(address for address in self.epochs.clients if self.node_at(address) is client)
            stage = self.epochs.stages[self.epochs.clients[address]]
            self.open[client] = stage.call(client, ADD), self.least

    def node_at(self, address: int) -> object:
        return self.epochs.stages[self.epochs.clients[address]].nodes.get(address)

    def look(self) -> None:
        """Check the calls that have ended."""
        results = self.epochs.last.results
        for client, (handle, least) in list(self.open.items()):
            if handle in results:
                del self.open[client]
                outcome = results[handle]
                if isinstance(outcome, StrettoError):
                    continue
                value = CODEC.decode("add", outcome)
                assert value not in self.seen, f"two calls had the result {value}"
                assert value > least, f"a call that began after the result {least} had {value}"
                self.seen.add(value)
                self.least = max(self.least, value)

    # Faults

    def restart(self) -> None:
        """A member ends, and starts again with what is on its disk."""
        running = [place for place in self.epochs.where if self.replica(place) is not None]
        self.epochs.restart(self.random.choice(running))

    def lose_state(self) -> None:
        """A member ends, and starts again without its state. Only one at a time has lost it."""
        if self.lost is not None:
            replica = self.replica(self.lost)
            if replica is None or not replica.group.in_service or self.epochs.where[self.lost][0] != len(self.epochs.stages) - 1:
                return
            if any(known is not None and known.state.is_sealed for known in map(self.replica, self.epochs.where)):
                return  # an epoch that is about to begin may know it as lost
        running = [place for place in self.epochs.where if (known := self.replica(place)) is not None and known.group.in_service]
        if not running or len(self.plan[0]) == 1:
            return
        self.lost = place = self.random.choice(running)
        epoch, index = self.epochs.where[place]
        stage = self.epochs.stages[epoch]
        stage.crash(index)
        membership = stage.membership if isinstance(stage, NextStage) else None
        self.begin(stage, index, Start(membership=membership))

    def begin(self, stage: Stage, index: int, start: Start) -> None:
        stage._incarnations += 1_000  # another seed
        stage._begin(index, start)
        if index in stage.nodes:
            stage._end_burst(index)

    def replica(self, place: HostPort) -> Replica | None:
        epoch, index = self.epochs.where[place]
        return cast("Replica | None", self.epochs.stages[epoch].nodes.get(index))

    def hear(self) -> None:
        """A node of an epoch that is over, or a process that waits, hears of a later one."""
        epochs = self.epochs
        known = [replica.state.membership for place in epochs.where if (replica := self.replica(place)) is not None]
        memberships = [membership for membership in known if membership is not None]
        if not memberships:
            return
        membership = self.random.choice(memberships)
        if membership.epoch >= len(epochs.stages) and not any(
            replica.group.successor == membership for place in epochs.where if (replica := self.replica(place)) is not None
        ):
            return
        waiting = [place for place in epochs.joining if place in membership.replicas]
        if waiting and self.random.random() < 0.5:
            epochs.join(self.random.choice(waiting), membership)
            return
        epoch = self.random.randrange(len(epochs.stages))
        if epoch < membership.epoch and epochs.stages[epoch].nodes:
            address = self.random.choice(sorted(epochs.stages[epoch].nodes))
            if address != OPERATOR:
                epochs.stages[epoch].nodes[address].on_message(0, NewEpoch(membership))
                epochs.stages[epoch]._end_burst(address)

    # Steps

    def step(self) -> None:
        """One random step."""
        random, stage = self.random, self.random.choice(self.epochs.stages)
        chance = random.random()
        if stage.in_flight and chance < 0.80:
            flight = stage.in_flight[0 if random.random() < 0.6 else random.randrange(len(stage.in_flight))]
            if random.random() < 0.04:
                stage._lose_one(flight)
            else:
                stage.deliver_one(flight, again=random.random() < 0.03)
        elif chance < 0.90:
            due = sorted((when, address, name) for address, port in stage.ports.items() for name, when in port.timers.items())
            if due:
                _, address, name = due[0] if random.random() < 0.7 else random.choice(due)
                if address in stage.nodes:
                    stage.fire(address, name)
        elif chance < 0.93:
            self.epochs.succeed()
        elif chance < 0.95:
            self.hear()
        elif chance < 0.953:
            if self.durable:
                self.restart()
            else:
                self.lose_state()
        else:
            self.call()
        self.look()

    def ask(self, wanted: tuple[HostPort, ...]) -> None:
        """An operator asks all members of the last epoch, once."""
        stage, epoch = self.epochs.last, len(self.epochs.stages) - 1
        for index, node in list(stage.nodes.items()):
            if index < stage.config.n:
                order(node, CLIENT_BASE + 99, Reconfigure(1, epoch, wanted))
                stage._end_burst(index)

    def run(self) -> None:
        """Walk, with a change every now and then; then heal everything, and see that the cluster works."""
        epochs = self.epochs
        for wanted in self.plan[1:]:
            for step in range(STEPS):
                if step % 100 == 0 and epochs.last.config.places != wanted:
                    for place in wanted:
                        if place not in epochs.last.config.places:
                            epochs.wait_to_join(place)
                    self.ask(wanted)
                self.step()
        for _ in range(60):
            epochs.run(100 * MS)
            self.look()
            if epochs.last.config.places != self.plan[-1]:
                for place in self.plan[-1]:
                    if place not in epochs.last.config.places:
                        epochs.wait_to_join(place)
                self.ask(self.plan[-1])
            elif not self.open:
                break
        assert epochs.last.config.places == self.plan[-1], "the members did not change"
        assert not self.open, "a call did not end"
        for _ in self.clients:
            self.call()
        epochs.run(2_000 * MS)
        self.look()
        assert not self.open, "a call did not end, without a fault"


PLANS = [([0, 1, 2], [0, 1, 3]), ([0, 1, 2], [3, 1, 2], [3, 4, 1]), ([0], [0, 1, 2], [1, 2, 0, 3, 4]), ([0, 1, 2, 3, 4], [2, 3, 4])]
