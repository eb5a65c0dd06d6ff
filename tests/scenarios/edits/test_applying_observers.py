"""An observer answers only with the active code, and stops when a switch ends its code."""

import msgspec
import pytest

from stretto.replication.messages import Published, StaleQuery, StaleReply, Subscribe
from stretto.replication.reconfig.observer import Observer
from stretto.services.service import ServiceMachine
from stretto.testing.port import RecordingPort
from support.applier_stage import NEW_FIELD, NEW_METHOD, OLD, SETTLED_NS, SWITCH_NS, UPGRADE, Cluster

pytestmark = pytest.mark.thorough
every_edit = pytest.mark.parametrize("source", [NEW_METHOD, NEW_FIELD, UPGRADE], ids=["method", "field", "upgrade"])

FOLLOWER, PROGRAM = (1 << 20) + 50, 7


class Observed(Cluster):
    """A cluster with an observer that has this source, and has caught up."""

    def __init__(self, sources, source):
        super().__init__(sources)
        self.port, self.own = self._port(FOLLOWER), RecordingPort(0, 1)
        machine = ServiceMachine(sources.load(source))
        self.observer = Observer(self.port, self.own, self.config, ("127.0.0.1", 9_000), machine, self.client(), lambda *joined: None)
        self.nodes[FOLLOWER] = self.observer
        self.run(SETTLED_NS)
        self.pay(1)
        self.run(SETTLED_NS)
        assert self.observer.has_caught_up

    def answers(self):
        """The fees that the observer answers with, if it does; and whether it sends an event."""
        self.observer.reads.on_message(PROGRAM, StaleQuery(1, 1 << 60, msgspec.msgpack.encode(("fees",))))
        self.observer.reads.on_message(PROGRAM, Subscribe(1, self.observer.reads._events.start, ()))
        sent = [message for _, message in self.own.take_sent()]
        fees = next((msgspec.msgpack.decode(reply.result) for reply in sent if isinstance(reply, StaleReply)), None)
        return fees, any(isinstance(reply, Published) and reply.events for reply in sent)

    def switch_to(self, source):
        self.roll(source, 2, 1, 0)
        self.pay(2)
        self.run(SWITCH_NS)


@every_edit
def test_an_updated_observer_answers_nothing_until_the_switch(sources, source):
    cluster = Observed(sources, source)
    assert cluster.answers() == (None, False)
    cluster.switch_to(source)
    assert cluster.answers() == ({0: 100 if source is UPGRADE else 1, 1: 1, 2: 2}, True)


@every_edit
def test_an_observer_stops_when_a_switch_ends_its_code(sources, source):
    cluster = Observed(sources, OLD)
    assert cluster.answers() == ({0: 1, 1: 1}, True)
    cluster.switch_to(source)
    assert f"code {cluster.replicas[0].state.own_code}" in (cluster.port.stopped or "")


def test_an_observer_with_a_third_code_follows_a_conversion_by_its_checkpoint(sources):
    cluster = Observed(sources, UPGRADE.replace("Payment(100", "Payment(200"))
    cluster.switch_to(UPGRADE)
    fees = cluster.observer.state.machine.query(msgspec.msgpack.encode(("fees",)))
    assert (msgspec.msgpack.decode(fees), cluster.answers()) == ({0: 100, 1: 1, 2: 2}, (None, False))
