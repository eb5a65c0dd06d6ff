"""The asyncio client's watchers against a simulated cluster. Their event loop runs in virtual time."""

import asyncio
from functools import partial
from types import SimpleNamespace

import stretto
from stretto.batteries import Records
from stretto.catalog import protocol
from stretto.client.async_cluster import AsyncCluster
from stretto.client.connection import AsyncConnection
from stretto.client.event_client import WakeupFeed
from stretto.client.streams import Streams
from stretto.client.subscription import AsyncSubscription
from stretto.core.errors import StrettoError
from stretto.core.roles import FIRST_WRITER
from stretto.core.state_machine import SKIPPED, Interrupted, name_in
from stretto.lab.simulation import run
from stretto.lab.simulation.metering import MeteredMachine
from stretto.lab.simulation.spec import SimulationSpec
from stretto.lab.simulation.world import Costs, Machine
from stretto.services.service import ServiceCodec, ServiceMachine

MS, SECOND = 1_000_000, 1_000_000_000
QUICK_NS, SLOW_NS = 3_000, 20 * MS
KEY_NAMES = ("ada", "bob")
"""Those of the two watching clients."""
BOB_IS_BANNED = -2
_WRITERS = 2
_STEP_NS = 2 * MS


class Tally(stretto.Service):
    def __init__(self) -> None:
        self.counts = stretto.Map[int, int]()

    @stretto.operation
    def add(self, key: int) -> None:
        self.counts[key] = self.count(key) + 1

    @stretto.query
    def count(self, key: int) -> int:
        return self.counts.get(key, 0)

    @stretto.query
    def parity(self, key: int) -> int:
        """A value that changes and returns."""
        return self.count(key) % 2

    @stretto.guard
    def permits(self, method: str) -> bool:
        return self.caller != "bob" or not self.count(BOB_IS_BANNED)

    @stretto.query
    def mine(self) -> int:
        """The count of the caller: 0 for ada, and 1 for bob."""
        return self.count(KEY_NAMES.index(self.caller))

    @stretto.query
    def slow(self, key: int) -> int:
        """`_Timed` gives this method and the next two their durations."""
        return self.count(key)

    @stretto.query
    def long(self) -> int:
        return 0

    @stretto.query
    def endless(self, key: int) -> int:
        return self.count(key)


Board = stretto.combine(Tally, Records)
CODEC = ServiceCodec(Board)


def encoded(method, *arguments):
    return CODEC.encode(method, arguments, {})


class _Timed(MeteredMachine):
    """As a query, `long` outlasts the watchdog's second. So does `endless`, unless its count is 0."""

    def query_at(self, operation, time_ns):
        outcome, name = super().query_at(operation, time_ns), name_in(operation)
        if name == "slow":
            self._host._executing_ns += SLOW_NS
        elif name == "long" or (name == "endless" and outcome[0] != b"\0"):
            assert self._host.node.answering, "the watchdog would not interrupt this query"
            self._host._executing_ns += SECOND
            raise Interrupted
        return outcome


class _Skipping(ServiceMachine):
    """In the log, an operator skips `endless`."""

    def execute(self, operation, time_ns, entropy):
        result, undo = super().execute(operation, time_ns, entropy)
        return SKIPPED if time_ns is not None and name_in(operation) == "endless" and result != b"\0" else result, undo


class _Streams(Streams):
    """Keeps its configuration, as the host of a real one does."""

    def __init__(self, port, config):
        self.config = config
        super().__init__(port, lambda: self.config)

    def follow(self, membership):
        self.config = self.config.with_members(membership)
        super().follow(membership)


class _Connection(AsyncConnection):
    """Calls go through one simulated machine, and subscriptions through another."""

    def __init__(self, caller, subscriber, config):
        self.caller, self.subscriber, self.reads = caller, subscriber, 0
        subscriber.crash()
        subscriber.start(lambda port: _Streams(port, config))
        node = subscriber.node
        streams = SimpleNamespace(add=partial(self._submit, node.add), remove=partial(self._submit, node.remove))
        source = SimpleNamespace(client=SimpleNamespace(resets=0))
        self._event_client = SimpleNamespace(streams=streams, source=source, retain=id, release=id)

    def _submit(self, method, cursor):
        self.subscriber.submit(lambda *_: method(cursor))

    @property
    def cluster_tag(self):
        return self.caller.node.cluster_tag

    async def execute(self, operation, timeout_ns, reads):
        self.reads += 1
        outcomes = asyncio.Queue()
        self.caller.submit(lambda *_: self.caller.node.call(operation, outcomes.put_nowait, reads=reads))
        if isinstance(outcome := await outcomes.get(), StrettoError):
            raise outcome
        return outcome

    def wakeups(self, interest):
        return AsyncSubscription(partial(WakeupFeed, interest, self._event_client))

    def release(self):
        pass


class WatchedCluster:
    """A simulation of `Board` with two watching clients. `workload` draws the writes of `simulation.load`. It must be closed."""

    def __init__(self, monkeypatch, workload=lambda random: encoded("add", 0), name="adaptive", **settings):
        monkeypatch.setattr(run, "MeteredMachine", _Timed)
        monkeypatch.setattr(run, "CLIENT_ADDRESSES", FIRST_WRITER)
        names = ("writer",) * _WRITERS + tuple(name for name in KEY_NAMES for _ in range(2))
        monkeypatch.setattr(Machine, "key_name", lambda port, client: names[client - FIRST_WRITER])
        costs = Costs(execute_ns=QUICK_NS)
        spec = SimulationSpec(name, clients=_WRITERS + 4, sessions=_WRITERS, checks=False, costs=costs, **settings)
        self.simulation = run.Simulation(spec, protocol(name), lambda: _Skipping(Board), workload)
        self.world, machines = self.simulation.world, self.simulation.clients[_WRITERS:]
        self.connections = [_Connection(*machines[first : first + 2], spec.config()) for first in (0, 2)]
        self.clients = [AsyncCluster.over(lambda each=each: each, lambda: Board) for each in self.connections]
        self._loop = asyncio.new_event_loop()
        self._loop.time = lambda: self.world.now_ns / SECOND
        self._tasks = []

    @property
    def replicas(self):
        return [machine.node for machine in self.simulation.lifecycle.running()]

    @property
    def leader(self):
        return max((replica for replica in self.replicas if replica.group.is_leader), key=lambda replica: replica.view)

    def run(self, seconds):
        end_ns = self.world.now_ns + round(seconds * SECOND)
        while self.world.now_ns < end_ns:
            self.world.run(self.world.now_ns + _STEP_NS, 1_000_000)
            self._run_tasks()

    def _run_tasks(self):
        while True:
            self._loop.stop()
            self._loop.run_forever()
            if not self._loop._ready:
                return

    def watch(self, method, *arguments, client=0):
        """A list that gets each value of a new watcher, and last its error."""
        values = []

        async def follow():
            try:
                async for value in self.clients[client].watch(method, *arguments):
                    values.append(value)
            except StrettoError as error:
                values.append(error)

        self._tasks.append(self._loop.create_task(follow()))
        return values

    def start(self, method, *arguments, client=0):
        self._tasks.append(self._loop.create_task(self.clients[client].call(method, *arguments)))
        return self._tasks[-1]

    def call(self, method, *arguments, client=0):
        task = self.start(method, *arguments, client=client)
        while not task.done():
            self.run(0.002)
        return task.result()

    def stop_watching(self):
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task.cancel()
        self._run_tasks()
        for task in tasks:
            assert task.cancelled() or task.exception() is None or isinstance(task.exception(), StrettoError), task.exception()

    def close(self):
        try:
            self.stop_watching()
        finally:
            self._loop.close()
