"""Records of the first format as those of today: what a single replica had in the end, whatever it had done before."""

from functools import reduce

import pytest
from msgspec.msgpack import decode, encode

from stretto import Cell, Service, operation
from stretto.core.config import Limits
from stretto.core.incarnations import FIRST, RANDOM_BITS, new_incarnation, start_number
from stretto.maintenance.survivors import Survivor, best, log_of
from stretto.replication.group import cluster_id_of
from stretto.replication.legacy_records import FirstCheckpoint, FirstCluster, FirstKnown, FirstRequest, FirstStartView, converted
from stretto.replication.messages import Bootstrap, Request, StartView, StartViewChange, StoredChunk
from stretto.replication.records import Committed, Known, Matched, RolledBack
from stretto.replication.rsm.checkpoint import Piece
from stretto.replication.rsm.log import chain
from stretto.replication.rsm.sessions import session_name
from stretto.replication.rsm.state import ReplicatedState
from stretto.services.service import ServiceMachine

CLUSTER = FirstCluster(b"cluster!", 3, 100, is_service=False)
ENTERED = FirstStartView((1, 2, 3), 4, 0, bytes(16), (), (1, 2, 3))


def request(session, number, operation=b"x"):
    return FirstRequest(7, session, number, 0, 0, operation)


def of(kind, records):
    return [record for record in records if isinstance(record, kind)]


def test_requests_follow_their_sessions_to_the_new_names():
    log = [request(0, 99, b""), request(1, 1), RolledBack(1), request(1, 2), Committed(2), Matched(2)]
    records = converted([FirstKnown((1, 2, 3)), ENTERED, *log], CLUSTER, 1)
    opening, call = of(Request, records)
    assert opening == Request(7, 0, 99, 0, 0, ())
    [view] = of(StartView, records)
    assert call == Request(7, session_name(cluster_id_of(records[0].first), chain(view.commit_base_hash, opening)), 2, 0, 0, (b"x",))
    assert of(Committed, records) == [Committed(3)]  # after the empty checkpoint
    assert view.view == 4
    assert of(StartViewChange, records)[0].view == 5


def test_replicas_with_equal_log_starts_get_the_same_cluster_id():
    known = [of(Known, converted([FirstKnown((index, 2, 3)), ENTERED], CLUSTER, index))[0] for index in range(3)]
    assert len(set(known)) == 1
    assert known[0] != of(Known, converted([FirstKnown((1, 2, 3)), ENTERED], CLUSTER._replace(digest=b"another!"), 0))[0]


@pytest.mark.parametrize(
    ("records", "goes_on"),
    [
        ([FirstKnown((0, 5, 0)), Bootstrap(5), FirstKnown((4, 5, 0))], True),
        ([FirstKnown((0, 5, 0)), Bootstrap(5), FirstKnown((4, 9, 0))], False),
        ([FirstKnown((4, 9, 3))], False),
        ([], False),
    ],
)
def test_a_replica_that_was_not_in_service_goes_on_with_its_bootstrap_or_has_lost_its_state(records, goes_on):
    found = converted(records, CLUSTER, 1)
    assert [type(record) for record in found] == ([Known, Bootstrap] if goes_on else [])
    assert all([start_number(one) for one in known.first] == [0, FIRST, 0] for known in of(Known, found))


def test_a_single_server_was_in_service_at_once():
    records = converted([Committed(0), request(0, 1, b""), Committed(1)], CLUSTER._replace(n=1), 0)
    assert len(of(Request, records)) == 1
    assert of(StartView, records)[0].view == 0


def test_a_bootstrap_goes_on_with_the_random_bits_that_it_had():
    incarnation = 1 << RANDOM_BITS | 5
    [known] = of(Known, converted([FirstKnown((0, incarnation, 0)), Bootstrap(incarnation)], CLUSTER, 1))
    assert known.first == (0, new_incarnation(FIRST, b"", 5), 0)


@pytest.mark.parametrize(
    ("records", "matched"),
    [
        ([], 0),
        ([Committed(1)], 1),
        ([Committed(1), Matched(2)], 2),
        ([ENTERED], 3),
        ([Matched(3), RolledBack(1), request(1, 4)], 1),
    ],
)
def test_the_log_is_matched_as_far_as_it_was_known_to_be_the_leaders(records, matched):
    log = [request(0, 99, b""), request(1, 1), request(1, 2)]
    assert of(Matched, converted([FirstKnown((1, 2, 3)), ENTERED, *log, *records], CLUSTER, 1)) == [Matched(matched + 1)]


def test_a_replica_does_not_return_to_a_view_that_it_has_left():
    records = converted([FirstKnown((1, 2, 3)), ENTERED, StartViewChange((1, 2, 3), 7)], CLUSTER, 1)
    assert (of(StartView, records)[0].view, of(StartViewChange, records)[0].view) == (4, 8)


@pytest.mark.parametrize(("is_service", "machine"), [(True, [1, [["counter", 3]]]), (False, {"counter": 3})])
def test_a_checkpoint_replaces_the_log_before_it(is_service, machine):
    checkpoint = FirstCheckpoint(5, b"h" * 16, encode([[], encode({"counter": 3})]))
    before = [FirstKnown((1, 2, 3)), ENTERED, request(0, 99, b"")]
    records = converted([*before, checkpoint, request(1, 6)], CLUSTER._replace(is_service=is_service), 1)
    [chunk], [view] = of(StoredChunk, records), of(StartView, records)
    assert (chunk.position, chunk.hash, decode(decode(chunk.data, type=Piece).machine)) == (5, checkpoint.hash, machine)
    assert [entry.number for entry in of(Request, records)] == [6]
    assert (view.commit_base, view.commit_base_hash) == (5, checkpoint.hash)
    assert [*of(Committed, records), *of(Matched, records)] == [Committed(5), Matched(5)]


def survivor(entries, checkpoint, committed):
    summary = reduce(chain, entries[:checkpoint], bytes(16))
    start = [FirstCheckpoint(checkpoint, summary, encode([[], b""]))] if checkpoint else []
    records = converted([FirstKnown((1, 2, 3)), ENTERED, *start, *entries[checkpoint:], Committed(committed)], CLUSTER, 1)
    cluster_id = cluster_id_of(records[0].first)
    return Survivor((), of(Committed, records)[0].position, 0, log_of(cluster_id, records)).before_conversion(cluster_id)


@pytest.mark.parametrize("checkpoint", [0, 1, 2])
def test_a_log_with_an_earlier_checkpoint_is_rescued_only_if_it_continues_the_later_one(checkpoint):
    log = [request(0, 98, b""), request(0, 99, b""), request(1, 1), request(2, 1), request(2, 2)]
    later, continues, strayed = survivor(log[:4], 3, 4), survivor(log, checkpoint, 2), survivor(log[:3] + log[4:] * 3, checkpoint, 3)
    assert best([later, continues, strayed]) is continues
    assert best([strayed, later]) is later


class Exports(Service):
    def __init__(self) -> None:
        self.made = Cell[int](7)

    @operation
    def export(self) -> bytes:
        self.made.value += 1
        return bytes(2_000_000)


@pytest.mark.parametrize("start", [0, 5])
def test_a_write_with_a_large_result_is_kept(start):
    checkpoints = [FirstCheckpoint(start, b"h" * 16, encode([[], encode({"made": 7})]))] if start else []
    log = [*checkpoints, request(0, 99, b""), request(start + 1, 1, encode(["export"])), Committed(start + 2)]
    records = converted([FirstKnown((1, 2, 3)), ENTERED, *log], CLUSTER._replace(is_service=True), 1)
    state = ReplicatedState.at_first(ServiceMachine(Exports), Limits())
    state.set_cluster_id(cluster_id_of(records[0].first))
    for record in of(StoredChunk | Request | Committed, records):
        state.replay(record)
    assert (state.machine.service.made.value, state.committed) == (8, state.log.last)
    assert of(Matched, records) == [Matched(state.log.last)]


def test_a_plain_state_machine_replays_its_log_with_the_limits_that_it_had():
    [chunk] = of(StoredChunk, converted([FirstKnown((1, 2, 3)), ENTERED], CLUSTER._replace(initial=b"at first"), 1))
    piece = decode(chunk.data, type=Piece)
    assert (piece.machine, piece.head.configuration.max_sessions) == (b"at first", 100)
    assert piece.head.configuration.max_result_bytes > 1 << 32


def test_an_empty_directory_of_a_single_server_begins_no_cluster():
    assert converted([], CLUSTER._replace(n=1), 0) == []
