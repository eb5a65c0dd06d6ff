"""A stage whose replicas run different editions of one service. Each stores its own fee, so a call that ran with other code shows."""

import msgspec
from msgspec.structs import replace

from stretto import catalog
from stretto.core.cluster_version import CLUSTER_VERSION
from stretto.core.config import Limits
from stretto.core.protocol import Start
from stretto.core.user_code import user_code_of
from stretto.services.service import ServiceMachine
from stretto.testing import Stage

MS = 1_000_000
SETTLED_NS = 300 * MS
SWITCH_NS = 2_500 * MS
"""Enough for a switch, even if the last executor has only fallen silent."""

OLD = """\
import dataclasses, stretto

@dataclasses.dataclass
class Payment:
    fee: int
    text: str

class App(stretto.Service):
    def __init__(self) -> None:
        self.payments = stretto.Map[int, Payment]()

    @stretto.operation
    def pay(self, key: int, size: int) -> int:
        self.payments[key] = Payment(1 + 0, "x" * size)
        self.publish("paid", key)
        return self.payments[key].fee

    @stretto.query
    def fees(self) -> dict[int, int]:
        return {key: self.payments[key].fee for key in range(20) if key in self.payments}

    @stretto.query
    def price(self) -> int:
        return 1 + 0
"""
NEW_METHOD = OLD.replace("1 + 0", "2 + 0")
NEW_FIELD = NEW_METHOD.replace("    text: str\n", "    text: str\n    note: str = ''\n")
UPGRADE = (
    NEW_METHOD
    + """
    version = 2
    failures = []  # stands for a file; each upgrade takes one item

    def upgrade(self, old: int) -> None:
        if self.failures and self.failures.pop(0):
            raise ValueError("no file")
        if 0 in self.payments:
            self.payments[0] = Payment(100, "")
"""
)
CORRECTED = UPGRADE.replace("Payment(100", "Payment(200")


def everything(flight):
    return True


class Cluster(Stage):
    """A cluster with the `OLD` code, which has had payment 0. Replica 0 leads."""

    def __init__(self, sources, protocol="adaptive", n=3, *, durable=True, cluster_version=CLUSTER_VERSION, **limits):
        self._sources, self._cluster_version, self.service = sources, cluster_version, sources.load(OLD)
        self._accepts_edit = False
        super().__init__(catalog.protocol(protocol), n, self._new_machine, durable=durable, limits=Limits(**limits))
        self.config = replace(self.config, timeouts=replace(self.config.timeouts, restart_wait_ms=50))
        self.run(SETTLED_NS)
        self.caller = self.client()
        assert self.pay(0) == 1
        self.run(SETTLED_NS)

    def _new_machine(self):
        machine = ServiceMachine(self.service)
        user_code_of(machine).accepts_edit = self._accepts_edit
        return machine

    def _begin(self, index, start):
        return super()._begin(index, Start(bootstrap=True, cluster_version=self._cluster_version) if start.bootstrap else start)

    def start(self, index, source, *, is_empty=False, accepts_edit=False):
        """Start a replica with this source, after a crash if it runs. As on a real host, one with data first asks its peers."""
        if index in self.nodes:
            self.crash(index)
        self.service = self._sources.load(source)
        self._accepts_edit = accepts_edit
        if is_empty:
            self.ports[index].records = []
        records = list(self.ports[index].records)
        return self._begin_again(index, Start(records=records, written=1 << 40 if records else None))

    def forget_restarts(self):
        """As after a view with a mark. Until then, a leader takes all effects anyway, and another view follows a configuration."""
        for replica in self.replicas:
            replica.view_change.view_log._has_restarted = False

    def roll(self, source, *indices, keep=everything):
        """Restart these replicas with this source, one after the other."""
        for index in indices:
            self.start(index, source)
            self.run(SETTLED_NS, keep)

    def cut_power(self):
        for index in self.running():
            self.crash(index)
        self.lose()

    def run_until(self, condition, keep=everything, limit_ns=2 * SWITCH_NS):
        """Stop right after the step that makes the condition true."""
        end_ns = self.now_ns + limit_ns
        while not condition():
            assert self.now_ns < end_ns, "it did not happen"
            if self.in_flight:
                flight = self.in_flight[0]
                self.deliver_one(flight) if keep(flight) else self.in_flight.remove(flight)
            else:
                _, address, name = min((due, address, name) for address, port in self.ports.items() for name, due in port.timers.items())
                self.fire(address, name)

    def send_payment(self, key, size=0, caller=None):
        return self.call(caller or self.caller, msgspec.msgpack.encode(("pay", key, size)))

    def outcome(self, handle, keep=everything):
        self.run_until(lambda: handle in self.results, keep)
        result = self.results[handle]
        return msgspec.msgpack.decode(result) if isinstance(result, bytes) else result

    def pay(self, key, size=0, keep=everything):
        """Return the fee as soon as the call is answered, so it may not be committed."""
        return self.outcome(self.send_payment(key, size), keep)

    def running(self):
        return [index for index in range(self.config.n) if index in self.nodes]

    def appliers(self):
        return [index for index in self.running() if self.replicas[index].state.is_applier]

    def fees_at(self, index):
        return msgspec.msgpack.decode(self.replicas[index].state.machine.query(msgspec.msgpack.encode(("fees",))))

    def fees(self, keep=everything):
        """The fees by key, on which all running replicas agree once they have settled."""
        self.run(SETTLED_NS, keep)
        first, *others = map(self.fees_at, self.running())
        assert others == [first] * len(others)
        return first

    def events(self, name):
        return [address for address, event, _ in self.reports if event == name]
