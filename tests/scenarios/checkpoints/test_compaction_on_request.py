"""A host whose disk is nearly full asks its replica for a compaction, though no checkpoint is due."""

import pytest
from acting import MS, open_sessions
from msgspec.msgpack import encode

from stretto.core.node import COMPACT_NOW
from stretto.core.protocol import Start
from stretto.core.state_machine import NullMachine
from stretto.protocols.multipaxos import MULTIPAXOS
from stretto.replication.checkpoints import checkpoint_reader
from stretto.replication.messages import CONFIGURATION, Request, StoredChunk
from stretto.replication.rsm.checkpoint import Arrival
from stretto.testing.stage import Stage


class Asked:
    """A cluster with disks. `compactions`: the position of the checkpoint in each compaction of its leader."""

    def __init__(self):
        self.stage = Stage(MULTIPAXOS, 3, NullMachine, durable=True)
        self.clients = open_sessions(self.stage, 2)
        self.state = self.stage.replicas[0].state
        self.compactions = []
        self.stage.ports[0].compact = self._compact

    def _compact(self, records):
        self.compactions.append(next(record.position for record in records if isinstance(record, StoredChunk)))

    def ask(self):
        self.stage.replicas[0].on_timer(COMPACT_NOW)

    def append(self, client=0):
        """Let the leader append a request, which is not committed yet. Returns its position."""
        self.stage.call(self.clients[client], b"x")
        self.stage.deliver(Request, to=0)
        assert self.state.committed < self.state.log.last
        return self.state.log.last


def test_a_committed_log_is_compacted_at_once_and_again_only_when_it_has_grown():
    asked = Asked()
    first = asked.state.log.last
    asked.ask()
    asked.ask()
    assert asked.compactions == [first]
    second = asked.append()
    asked.stage.settle()
    asked.ask()
    assert asked.compactions == [first, second]


def test_repeated_requests_wait_for_the_commit_of_one_checkpoint():
    asked = Asked()
    asked.ask()
    asked.compactions.clear()
    first = asked.append(0)
    asked.ask()
    asked.append(1)
    asked.ask()
    assert (asked.compactions, [checkpoint.position for checkpoint in asked.state.checkpoints.uncommitted]) == ([], [first])
    asked.stage.run(MS)
    assert asked.compactions == [first]


def test_a_checkpoint_at_the_end_of_the_log_is_used_though_it_was_not_due_to_be_read():
    asked = Asked()
    position = asked.append()
    asked.state.take_checkpoint()
    asked.stage.run(MS)
    assert (asked.state.checkpoint.position, asked.compactions) == (position, [])
    asked.ask()
    assert asked.compactions == [position]
    assert asked.state.checkpoints.droppable == 0, "a second checkpoint would drop the entries that a slow follower may need"


def test_a_checkpoint_that_is_being_read_is_not_followed_by_another(monkeypatch):
    monkeypatch.setattr(checkpoint_reader, "CHUNK_BYTES", 1)
    asked = Asked()
    first = asked.state.log.last
    asked.ask()
    asked.append()
    asked.ask()
    assert (asked.compactions, asked.state.checkpoints.uncommitted) == ([], [])
    asked.stage.run(10 * MS)
    assert asked.compactions == [first]


@pytest.mark.parametrize("obstacle", ["uncommitted configuration", "arriving state", "not in service"])
def test_no_checkpoint_is_taken_of_a_state_that_may_be_replaced(obstacle):
    asked = Asked()
    stage, state = asked.stage, asked.state
    if obstacle == "uncommitted configuration":
        state.append(Request(0, CONFIGURATION, 1, 0, 0, (encode(state.configuration),)))
    elif obstacle == "arriving state":
        state.arrival = Arrival(state.machine)
    else:
        stage.crash(0)
        state = stage._begin_again(0, Start(records=list(stage.ports[0].records), written=1)).state
    asked.ask()
    assert (state.checkpoint, state.checkpoints.uncommitted) == (None, [])
