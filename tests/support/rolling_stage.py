"""A stage whose replicas restart with other editions of one service."""

from dataclasses import replace

from stretto import catalog
from stretto.core.cluster_version import CLUSTER_VERSION
from stretto.core.code_names import Label
from stretto.core.config import Limits
from stretto.core.node import Ended
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import Stage
from stretto.testing.stage import StagePort

MS = 1_000_000
SETTLED_MS = 100
PAST_GONE_MS = 1_800
"""Long enough for a silent executor to count as gone."""

OLD = """\
import dataclasses, stretto

@dataclasses.dataclass
class Payment:
    fee: int
    text: str

class App(stretto.Service):
    version = 1
    _probe = staticmethod(print)

    def __init__(self) -> None:
        self.payments = stretto.SortedMap[int, Payment]()
        self.drawn = stretto.Cell[tuple[int, float]]((0, 0.0))

    @stretto.operation
    def pay(self, key: int, size: int) -> int:
        self._probe("pay")
        self.payments[key] = Payment(1, "x" * size)
        return self.payments[key].fee
"""
EDITED = OLD.replace("Payment(1,", "Payment(2,")
EDITED_AGAIN = OLD.replace("Payment(1,", "Payment(3,")
NEW_FIELD = EDITED.replace("    text: str\n", '    text: str\n    note: str = "none"\n')
UPGRADING = (
    EDITED.replace("version = 1", "version = 2")
    + """
    def upgrade(self, old: int) -> None:
        self.drawn.value = self.now_ns, self.random.random()
        self.publish("upgrades", old)
        self._probe("upgrade", self.drawn.value)
"""
)
CONVERTING = UPGRADING.replace("    text: str\n", '    text: str\n    note: str = "none"\n')


def failing(condition):
    """An edition whose `upgrade` fails unless this expression holds."""
    return CONVERTING + f"        assert {condition}\n"


def with_previous(edition):
    """That edition as version 2, beside the old class."""
    new = edition.replace("    version = 1\n", "    version = 2\n    previous = Old\n").replace("class Payment", "class Paid")
    return OLD.replace("class App", "class Old") + new.replace("Payment", "Paid")


class _Port(StagePort):
    room_bytes = None

    @property
    def wall_ns(self):
        return 1_800_000_000_000 * MS + self.now_ns


class RollingStage(Stage):
    """A cluster that has answered a call with `OLD`, or with the `editions` of its replicas.

    - `cut`: the pairs of source and destination whose messages are lost.
    - `fees`: the result of each answered payment, by its key.
    - `upgrades`: the replica, the time and the random number of each run of `upgrade`, trials included.
    - `label`: the one that further starts give.
    - `on_upgrade(index)`: is called within each such run.
    """

    def __init__(self, sources, protocol="adaptive", n=3, *, durable=True, cluster_version=CLUSTER_VERSION, editions=None, **options):
        self._sources, self._cluster_version, self._backup = sources, cluster_version, options.pop("backup", None)
        self.editions = dict(enumerate(editions or [OLD] * n))
        self.cut, self.fees, self.upgrades, self._names, self._keys = set(), {}, [], {}, 0
        self.on_upgrade, self.label = lambda index: None, ""
        self._codec = ServiceCodec(sources.load(OLD))
        super().__init__(catalog.protocol(protocol), n, self._new_machine, durable=durable, limits=Limits(**options))
        self.caller = self.client()
        self.wait(SETTLED_MS)
        assert self.pay()

    def _port(self, address):
        port = super()._port(address)
        port.__class__ = _Port
        return port

    def _begin(self, index, start):
        self._starting = index
        backup = self._backup if start.bootstrap else None
        return super()._begin(index, replace(start, cluster_version=self._cluster_version, backup=backup))

    def _new_machine(self):
        index = self._starting
        service = self._sources.load(self.editions[index])
        for each in (service, getattr(service, "previous", None) or service):
            each._probe = staticmethod(lambda *seen: self._probe(index, *seen))
        machine = ServiceMachine(service)
        machine.user_code.label = Label(given=self.label)
        self._names[machine.user_code.checksum] = self.editions[index]
        return machine

    def _probe(self, index, method, drawn=None):
        if index not in self.nodes:  # it replays its log
            return
        if method == "upgrade":
            self.upgrades.append((index, *drawn))
            self.on_upgrade(index)
        elif self.replicas[index].state.is_applier:
            self.report(index, "executed as an applier", {})

    # Faults

    def wait(self, duration_ms):
        self.run(round(duration_ms * MS), lambda flight: (flight.source, flight.destination) not in self.cut)

    def exit(self, *indices):
        """End these replicas, and notify the others."""
        for index in indices:
            self.crash(index)
        for index in indices:
            for peer in range(self.config.n):
                self.send(index, peer, Ended())

    def start(self, edition, *indices):
        for index in indices:
            self.editions[index] = edition
            self.restart(index)

    def roll(self, edition, *indices):
        """Restart these replicas one by one, with a pause in between."""
        for index in indices:
            if index in self.nodes:
                self.exit(index)
            self.wait(SETTLED_MS / 4)
            self.start(edition, index)
            self.wait(SETTLED_MS)

    def isolate(self, *indices):
        others = self.ports.keys() - set(indices)
        self.cut |= {pair for index in indices for other in others for pair in ((index, other), (other, index))}

    def heal(self):
        self.cut = set()

    # Calls and checks

    def pay(self, within_ms=300, size=0):
        """Returns the fee; None without an answer in time."""
        key = self._keys = self._keys + 1
        call = self.call(self.caller, self._codec.encode("pay", (key, size)))
        deadline_ns = self.now_ns + within_ms * MS
        while call not in self.results and self.now_ns < deadline_ns:
            self.wait(5)
        if isinstance(self.results.get(call), bytes):
            self.fees[key] = self._codec.decode("pay", self.results[call])
        return self.fees.get(key)

    def running(self):
        return [replica for index, replica in enumerate(self.replicas) if index in self.nodes]

    @property
    def configuration(self):
        """The newest one."""
        return max((replica.state for replica in self.running()), key=lambda state: state.committed).configuration

    @property
    def active(self):
        """The edition that it names."""
        return self._names.get(self.configuration.code)

    def events(self, *names):
        return [(address, details) for address, event, details in self.reports if event in names]

    def assert_serves(self, edition):
        """This edition answers a call, and its reachable replicas have all answered ones."""
        assert self.pay(within_ms=2_000), "no call is answered"
        assert self.active == edition
        self.wait(SETTLED_MS)
        newest = max(replica.state.committed for replica in self.running())
        for state in (replica.state for replica in self.running() if replica.state.committed == newest):
            assert {key: state.machine.service.payments[key].fee for key in self.fees} == self.fees
        assert not self.events("executed as an applier", "outcomes differ", "data differs")
