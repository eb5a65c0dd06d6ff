"""The smallest replica: a leader is replaced, and the explorer finds what happens without either of its two rules."""

from dataclasses import replace

import pytest

from small import SMALL
from small.replica import Prepare, PrepareOk, SmallReplica, StartView, Vote
from stretto.core.config import ClusterConfig, Member
from stretto.core.protocol import BOOTSTRAP, Start
from stretto.core.state_machine import NullMachine
from stretto.lab.exploration.bounds import Bounds
from stretto.lab.exploration.search import Search
from stretto.lab.exploration.world import World
from stretto.replication.messages import OPEN_SESSION, Request
from stretto.testing import RecordingPort, Stage

CONFIG = ClusterConfig(tuple(Member("127.0.0.1", 7_000 + index) for index in range(3)), protocol="small")
CLIENT = 1 << 20


def test_new_leader_keeps_the_entries_of_a_majority():
    stage = Stage(SMALL, 3, NullMachine, durable=True)
    client = stage.client()
    first = stage.call(client, b"a")
    stage.settle()
    assert stage.results[first] == b""
    second = stage.call(client, b"b")
    stage.deliver(Prepare, to=1)
    stage.settle(lambda flight: not isinstance(flight.message, Prepare | PrepareOk))
    stage.crash(0)
    stage.run(1_000_000_000)
    assert stage.results[second] == b""
    assert [replica.view for replica in stage.replicas[1:]] == [1, 1]
    assert stage.restart(0).entered == 0
    stage.run(1_000_000_000)
    assert [(replica.entered, replica.state.committed) for replica in stage.replicas] == [(1, 3)] * 3


def begun(index, start=BOOTSTRAP):
    port = RecordingPort(index, durable=True)
    return port, SmallReplica(port, CONFIG, index, NullMachine(), start)


def test_a_replica_that_has_lost_its_disk_stops():
    port, _ = begun(1, Start())
    assert port.stopped is not None


def test_the_log_of_a_later_view_counts_more_than_a_longer_one():
    """The longer one has what no majority has, or it would be in the later view too."""
    port, replica = begun(0)
    early, late = (Request(CLIENT, OPEN_SESSION, number, 0, 0, ()) for number in (7, 8))
    replica.on_message(CLIENT, early)
    replica.on_message(CLIENT, Request(CLIENT, OPEN_SESSION, 9, 0, 0, ()))
    port.take_sent()
    replica.on_message(2, Vote(3, 1, [late]))
    assert [message.log for _, message in port.take_sent() if isinstance(message, StartView)] == [[late]] * 2
    assert begun(0, Start(records=port.records))[1].snapshot()[0:2] == [3, 3]


def searched(replica, bounds):
    search = Search(World(replace(SMALL, replica=replica), bounds, durable=True))
    for _ in search.run():
        pass
    return search


@pytest.mark.thorough
def test_exhaustive_search_of_a_small_model_finds_no_violation():
    search = searched(SmallReplica, Bounds(clients=1, operations=1, views=1, timers=1, crashes=1))
    assert (search.exhausted, search.found) == (True, None)


class TakesFromLowerViews(SmallReplica):
    """Votes, and goes on in the view in which it was."""

    def _vote(self, view):
        previous = self.view
        super()._vote(view)
        if self.leader != self.index:
            self.view = previous


@pytest.mark.thorough
def test_explorer_finds_a_replica_that_stays_in_its_view_after_voting():
    assert searched(TakesFromLowerViews, Bounds(clients=1, operations=1, views=1, timers=2)).found is not None
