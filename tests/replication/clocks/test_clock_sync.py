"""The cluster's time: whose clocks matter, and by how much."""

from typing import Any, cast

import msgspec
import pytest

from stretto.apps.kv import KeyValueStore
from stretto.catalog import protocol
from stretto.core.config import ClusterConfig, Epoch, Limits
from stretto.core.membership import Membership
from stretto.core.protocol import BOOTSTRAP
from stretto.core.state_machine import NullMachine
from stretto.protocols.adaptive.client import AdaptiveClient
from stretto.protocols.adaptive.messages import COMMITTED, AdaptiveReply
from stretto.protocols.nopaxos.sequencer import Sequencer
from stretto.protocols.speculative.messages import SpeculativeReply
from stretto.protocols.unreplicated.replica import Server
from stretto.replication.clocks.clock_sync import INTERVAL_NS
from stretto.replication.clocks.samples import Reading
from stretto.replication.clocks.wall_clocks import ClockSamples
from stretto.replication.messages import OPEN_SESSION, DatedRequest, Delay, GetTime, Request, TimeQuality, TimeReply
from stretto.replication.rsm.sessions import session_name
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine
from stretto.testing import RecordingPort
from support.clocks import CLIENT, CONFIG, HOUR, MS, ClockPort, T, clock_of, hear


def test_the_time_is_the_median_and_of_two_the_lower() -> None:
    samples = ClockSamples(2)
    known = []
    for replica, offset in ((0, 100 + HOUR), (1, 100)):
        samples.add(replica, 0, offset, 0)
        known.append(samples.known)
    assert known == [False, True]
    assert samples.offset_ns == 100
    samples.add(2, 0, 300, 0)
    assert samples.offset_ns == 300


def test_two_clocks_of_five_that_are_ahead_never_count_even_if_only_three_have_answered():
    samples = ClockSamples(3)
    chosen = []
    for replica, offset in enumerate((HOUR, HOUR + 1, 100, 300, 200)):
        samples.add(replica, 0, offset, 0)
        chosen.append(samples.offset_ns)
    assert chosen[2:] == [100, 300, 300]


@pytest.mark.parametrize(
    ("majority", "clocks", "median"),
    [(2, (0, T), T), (2, (0, T, T + HOUR), T), (2, (0, 1, T), 1), (2, (0,), 0), (3, (0, T + HOUR), 0), (3, (0, T + HOUR, T), T)],
)
def test_a_minority_of_clocks_that_were_never_set_does_not_count_while_others_are_down(majority, clocks, median):
    samples = ClockSamples(majority)
    for replica, wall_ns in enumerate(clocks):
        samples.add(replica, 0, wall_ns, 0)
    assert samples.offset_ns == median


def test_a_clock_that_was_set_is_noticed_by_the_next_reply() -> None:
    """Also if that is less exact: no error of it explains the difference."""
    samples = ClockSamples(1)
    samples.add(0, 0, T, 200)
    samples.add(0, 1_000, T + 5_000, 9_000)
    assert samples.offset_ns == T - 100, "it may be that time"
    samples.add(0, 10_000, T + 10 * MS, 18_000)
    assert samples.offset_ns == T + 10 * MS - 14_000


def test_how_long_a_message_takes_does_not_depend_on_clocks() -> None:
    samples = ClockSamples(1)
    samples.add(0, 0, T, 0)
    assert samples.message_ns == 0, "a replica's own clock tells nothing about that"
    for wall_ns in (0, T, T - HOUR):
        samples.add(1, 0, wall_ns, 100)
        assert samples.message_ns == 50


def test_a_replica_that_starts_later_is_asked_as_soon_as_it_asks() -> None:
    port, clock = clock_of()
    port.take_sent()
    clock.on_get_time(2, GetTime(5))
    assert port.take_sent() == [(2, TimeReply(5, T, 0, TimeQuality.STALE, replicas=3, view=0)), (2, GetTime(0))]
    hear(clock, port, 0, 0)
    port.take_sent()
    clock.on_get_time(2, GetTime(5))
    assert [destination for destination, _ in port.take_sent()] == [2]


def test_a_replica_asks_all_others_often_at_first_and_then_each_second() -> None:
    port, clock = clock_of()
    intervals_ms = []
    for _ in range(20):
        assert port.take_sent() == [(peer, GetTime(port.now_ns)) for peer in (1, 2)]
        due_ns = port.timers.pop("clock")
        intervals_ms.append((due_ns - port.now_ns) / MS)
        port.advance(due_ns - port.now_ns)
        clock.on_timer()
    assert all(15 <= interval <= 20 for interval in intervals_ms[:16])
    assert all(750 <= interval <= 1_000 for interval in intervals_ms[16:])


def test_a_replica_that_is_alone_steers_towards_its_clock_when_that_is_set() -> None:
    port, clock = clock_of(error_ns=HOUR, n=1)
    port.error_ns = 0
    port.advance(INTERVAL_NS)
    clock.on_timer()
    clock.on_get_time(CLIENT, GetTime(0))
    times = port.wall_ns, T + HOUR + 950 * MS, TimeQuality.KEPT, port.wall_ns
    assert port.take_sent() == [(CLIENT, TimeReply(0, *times, era=(0, 0, 0, T + HOUR), replicas=1, view=0, was_shared=True))]
    assert clock.metrics()["time_ahead_s"] == 3_599.95


def test_a_time_from_a_clock_that_was_never_set_is_not_kept() -> None:
    port, clock = clock_of(error_ns=-T + HOUR, n=1)
    port.error_ns = 0
    clock.on_timer()
    assert clock.keeper.offset_ns == T


def test_a_time_in_the_log_that_no_message_could_carry_is_not_taken_over() -> None:
    port, clock = clock_of()
    clock.state.time_ns = 1 << 62
    hear(clock, port, 0, 0)
    assert clock.keeper.offset_ns == T


def test_the_first_time_waits_for_the_clock_that_outvotes_a_wrong_one() -> None:
    port, clock = clock_of()
    hear(clock, port, -HOUR)
    assert clock.keeper.offset_ns is None
    hear(clock, port, -HOUR, 0)
    assert clock.keeper.offset_ns == T


def test_a_slow_reply_counts_only_if_the_next_one_is_slow_too() -> None:
    reading = Reading()
    assert not reading.take(TimeReply(0, T), 900 * MS), "it may have waited while the process stood still"
    assert not reading.take(TimeReply(20 * MS, T + 20 * MS), 900 * MS), "and so may this one"
    assert reading.take(TimeReply(900 * MS, T + 1_000 * MS), 1_100 * MS)
    assert reading.offset_ns == T - 100 * MS, "never ahead"
    assert reading.take(TimeReply(1_100 * MS, T + 1_100 * MS), 1_100 * MS)
    assert not reading.take(TimeReply(900 * MS, T + HOUR), 1_100 * MS), "an answer to an earlier question"
    assert reading.offset_ns == T


def test_a_clock_that_is_wrong_is_reported_once_and_so_is_the_end_of_that() -> None:
    port, clock = clock_of(error_ns=HOUR)
    for _ in range(3):
        hear(clock, port, 0, 0)
    port.error_ns = 0
    for _ in range(3):
        hear(clock, port, 0, 0)
    assert [event for event, _ in port.reports if event.startswith("clock ")] == ["clock differs from the others'", "clock agrees again"]


def test_the_sample_with_the_least_round_trip_counts_for_a_while() -> None:
    samples = ClockSamples(1)
    samples.add(0, 1_000, 50_000, 1_200)
    assert samples.offset_ns == 50_000 - 1_100
    samples.add(0, 2_000, 56_000, 9_000)
    assert samples.offset_ns == 50_000 - 1_100, "a longer round trip says less"
    later = 11 * INTERVAL_NS
    samples.add(0, later, later + 500 + 49_100, later + 1_000)
    assert samples.offset_ns == 49_100, "but clocks drift"
    for sent, now in ((later + 50, later + 20), (-(1 << 70), later)):
        samples.add(0, sent, 1, now)
    assert samples.offset_ns == 49_100, "round trips that cannot be"


@pytest.mark.parametrize("error_ns", [-T, -HOUR, 0, HOUR, (1 << 62)])
def test_one_wrong_clock_does_not_matter(error_ns: int) -> None:
    """Whether it is that of the replica that judges, or of another one."""
    for own, others in ((error_ns, (0, 0)), (0, (error_ns, 0)), (0, (0, error_ns))):
        port, clock = clock_of(error_ns=own)
        hear(clock, port, *others)
        now = T + port.now_ns
        assert clock.timestamps.allows(now)
        assert clock.timestamps.allows(now - HOUR)
        assert clock.timestamps.allows(now + 199 * MS)
        assert not clock.timestamps.allows(now + 203 * MS)
        assert not clock.timestamps.allows(now + HOUR)
        if own:
            assert any(event == "clock differs from the others'" for event, _ in port.reports)


def test_a_limit_that_was_allowed_once_is_not_computed_again() -> None:
    port, clock = clock_of()
    hear(clock, port, 0, 0)
    assert clock.timestamps.allows(T)
    limit = clock.timestamps.limit_ns
    port.advance(2_000 * MS)
    assert clock.timestamps.limit_ns == limit
    assert clock.timestamps.allows(T + 2_000 * MS)


def test_a_replica_that_has_just_started_allows_no_timestamp_until_it_has_heard_the_others() -> None:
    port, clock = clock_of()
    assert not clock.timestamps.allows(T), "a merge could put it behind the first lease of a new cluster"
    clock.state.append(Request(CLIENT, OPEN_SESSION, 1, T - HOUR, 0, ()))
    clock.state.commit_up_to(1)
    assert not clock.timestamps.allows(T), "its wall clock may be ahead of the cluster's time"
    hear(clock, port, 0, 0)
    assert clock.timestamps.allows(T)


def test_a_server_drops_a_request_of_another_century() -> None:
    config = ClusterConfig(CONFIG.replicas[:1], protocol="unreplicated")
    port = ClockPort(0, replicas=1)
    server = Server(port, config, 0, NullMachine(), BOOTSTRAP)
    far = T + 100 * 365 * 24 * HOUR
    server.on_message(CLIENT, Request(CLIENT, OPEN_SESSION, 1, far, 0, ()))
    assert port.take_sent() == []
    assert server.group.ignored == {"stamped far ahead of the cluster's time": 1}
    server.on_message(CLIENT, Request(CLIENT, OPEN_SESSION, 2, T, 0, ()))
    assert len(port.take_sent()) == 1
    limit_ns = server.clock.timestamps.limit_ns
    port.advance(MS)
    server.on_message(CLIENT, Request(CLIENT, OPEN_SESSION, 3, T, 0, ()))
    assert len(port.take_sent()) == 1
    assert server.clock.timestamps.limit_ns == limit_ns, "clocks are compared only for a stamp that was not allowed yet"
    server.on_message(CLIENT, GetTime(5))
    reported = TimeReply(
        5, T + MS, T + MS, TimeQuality.KEPT, T + MS, server.group.cluster_id, 2, (0, 0, 0, T), MS, 1, view=0, was_shared=True
    )
    assert port.take_sent() == [(CLIENT, reported)]
    assert server.metrics()["clock_offsets_ms"] == {"0": 0.0}


def hear_client(client: AdaptiveClient, port: RecordingPort, source: int, message: Any) -> None:
    client.on_message(source, message)
    port.end_burst(client)


def replied(client: AdaptiveClient, port: RecordingPort, result: bytes) -> None:
    request = next(message for _, message in reversed(port.sent) if isinstance(message, Request))
    client.on_message(0, AdaptiveReply(0, 1, b"", request.session, request.number, (result,), COMMITTED, False))
    port.end_burst(client)


@pytest.mark.parametrize("wall_error_ns", [0, HOUR, -T])
def test_a_client_stamps_with_the_clocks_of_the_replicas(wall_error_ns: int) -> None:
    """Its own wall clock may say 1970: it does not matter."""
    port = ClockPort(CLIENT, replicas=3)
    port.error_ns = wall_error_ns
    client = AdaptiveClient(port, CONFIG)
    ended: list[object] = []
    client.call(b"x", ended.append)
    port.end_burst(client)
    assert [type(message) for _, message in port.sent].count(GetTime) == 3
    replied(client, port, msgspec.msgpack.encode(1 << 62))
    assert not any(isinstance(message, Request) and message.operations for _, message in port.sent), "it waits for the time"
    for replica, error_ns in ((2, HOUR), (0, 3 * MS)):
        hear_client(client, port, replica, TimeReply(port.now_ns, T + port.now_ns + error_ns))
    request = cast(Request, port.sent[-1][1])
    assert (request.operations, request.time_ns) == ((b"x",), T + 3 * MS)
    replied(client, port, b"done")
    assert ended == [b"done"]
    client.check_invariants()


def test_a_call_that_waits_for_the_time_ends_all_the_same() -> None:
    port = ClockPort(CLIENT, replicas=3)
    client = AdaptiveClient(port, CONFIG)
    ended: list[object] = []
    client.call(b"x", ended.append, timeout_ns=100 * MS)
    port.end_burst(client)
    replied(client, port, msgspec.msgpack.encode(1 << 62))
    for _ in range(30):
        port.advance(5 * MS)
        client.on_timer("tick")
    assert [str(error) for error in ended] == ["no replica answered; the operation was not sent"]
    assert [type(message) for _, message in port.sent].count(GetTime) > 10
    hear_client(client, port, 0, TimeReply(0, T))
    hear_client(client, port, 1, TimeReply(0, T))
    client.check_invariants()


def test_a_call_after_a_break_ends_too_if_the_time_is_still_unknown() -> None:
    """The timer has stopped meanwhile, since there was no call. An idle session does not help."""
    port = ClockPort(CLIENT, replicas=3)
    client = AdaptiveClient(port, CONFIG)
    ended: list[object] = []
    for _ in range(2):
        client.call(b"x", ended.append, timeout_ns=100 * MS)
        port.end_burst(client)
        if not ended:
            replied(client, port, msgspec.msgpack.encode(1 << 62))
        client.check_invariants()
        for _ in range(30):
            port.advance(5 * MS)
            if "tick" in port.timers:
                port.timers.pop("tick")
                client.on_timer("tick")
                port.end_burst(client)
        assert port.timers == {}, "without a call, nobody is asked"
    assert [str(error) for error in ended] == ["no replica answered; the operation was not sent"] * 2


def test_a_client_that_only_a_minority_hears_makes_do_with_its_clocks() -> None:
    """As when one of three has ended, and another hears no client. It gives the others some time to reply."""
    port = ClockPort(CLIENT, replicas=3)
    client = AdaptiveClient(port, CONFIG)
    client.call(b"x", lambda outcome: None)
    port.end_burst(client)
    replied(client, port, msgspec.msgpack.encode(1 << 62))
    requests: list[Request] = []
    for _ in range(50):
        port.advance(5 * MS)
        client.on_timer("tick")
        hear_client(client, port, 1, TimeReply(port.now_ns, T + port.now_ns + 3 * MS))
        requests = [message for _, message in port.sent if isinstance(message, Request) and message.operations]
        if requests:
            break
    assert {request.time_ns for request in requests} == {T + port.now_ns + 3 * MS}
    assert [type(message) for _, message in port.sent].count(GetTime) == 3 * 6


def test_a_client_that_reaches_only_a_replica_whose_clock_is_wrong_stamps_with_the_time_of_the_cluster() -> None:
    """Otherwise that replica itself would ignore its requests for ever."""
    port, clock = clock_of(error_ns=HOUR)
    hear(clock, port, 0, 0)
    port.take_sent()
    clock.on_get_time(CLIENT, GetTime(0))
    [(_, reply)] = port.take_sent()
    assert isinstance(reply, TimeReply)
    assert (reply.wall_ns, reply.cluster_ns) == (port.wall_ns, T + port.now_ns)
    client_port = ClockPort(CLIENT, replicas=3)
    client = AdaptiveClient(client_port, CONFIG)
    client.call(b"x", lambda outcome: None)
    client_port.end_burst(client)
    replied(client, client_port, msgspec.msgpack.encode(1 << 62))
    for _ in range(50):
        hear_client(client, client_port, 0, TimeReply(client_port.now_ns, T + client_port.now_ns + HOUR, T + client_port.now_ns))
        client_port.advance(5 * MS)
        client.on_timer("tick")
        client_port.end_burst(client)
    stamps = {message.time_ns for _, message in client_port.sent if isinstance(message, Request) and message.operations}
    assert stamps
    assert all(clock.timestamps.allows(stamp) for stamp in stamps)


def test_no_reply_makes_a_timestamp_that_cannot_be_sent() -> None:
    """The greatest wall clock that a message can carry, from all replicas."""
    decode = msgspec.msgpack.Decoder(TimeReply).decode
    for wrong in (-1, 1 << 62, (1 << 64) - 1):
        with pytest.raises((msgspec.MsgspecError, OverflowError)):
            decode(msgspec.msgpack.encode([65, 0, wrong]))
    port = ClockPort(CLIENT, replicas=3)
    port.advance(HOUR)
    client = AdaptiveClient(port, CONFIG)
    client.call(b"x", lambda outcome: None)
    port.end_burst(client)
    for replica in range(3):
        hear_client(client, port, replica, decode(msgspec.msgpack.encode([65, 0, (1 << 62) - 1])))
        hear_client(client, port, replica, decode(msgspec.msgpack.encode([65, port.now_ns, (1 << 62) - 1])))
    replied(client, port, msgspec.msgpack.encode(1 << 62))
    port.advance(HOUR)
    request = port.sent[-1][1]
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(request), type=Request) == request


def test_a_client_gives_deadlines_as_soon_as_it_knows_the_time() -> None:
    port = ClockPort(CLIENT, replicas=3)
    client = AdaptiveClient(port, msgspec.structs.replace(CONFIG, order="deadline"))
    client.call(b"x", lambda outcome: None)
    port.end_burst(client)
    assert {type(message) for _, message in port.take_sent()} == {GetTime}
    for replica in (0, 1):
        hear_client(client, port, replica, TimeReply(port.now_ns, T + port.now_ns))
    assert {type(message) for _, message in port.take_sent()} == {DatedRequest}


def test_a_client_forgets_the_delays_by_clocks_that_have_been_set() -> None:
    """Otherwise its deadlines would be as far ahead for as many requests as it remembers."""
    port, second = ClockPort(CLIENT, replicas=3), 1_000 * MS
    client = AdaptiveClient(port, msgspec.structs.replace(CONFIG, order="deadline", limits=Limits(operations_per_request=1)))

    def ahead_ns(error_ns: int, delay_ns: int) -> int:
        """The replicas have this error, and tell these delays. How far ahead is the next deadline?"""
        for replica in range(3):
            hear_client(client, port, replica, TimeReply(port.now_ns, T + port.now_ns + error_ns))
        for replica in range(3):
            for _ in range(8):
                hear_client(client, port, replica, Delay(delay_ns, T + port.now_ns + error_ns))
        client.call(b"x", lambda outcome: None)
        port.end_burst(client)
        dated = cast(DatedRequest, port.sent[-1][1])
        return dated.deadline_ns - dated.sent_ns

    assert ahead_ns(0, second) == second, "the clocks have just been set, and the client does not know yet"
    assert ahead_ns(second, MS) == MS


def test_a_sequencer_reports_the_time_if_it_has_a_clock() -> None:
    for port, wall_ns in ((ClockPort(3), T), (RecordingPort(3), 0)):
        Sequencer(port, CONFIG, 0).on_message(CLIENT, GetTime(5))
        assert port.take_sent() == [(CLIENT, TimeReply(5, wall_ns))]


@pytest.mark.parametrize("reported_n", [0, 1, 3])
@pytest.mark.parametrize("reads", [False, True])
def test_a_client_whose_file_lacks_members_of_its_epoch_takes_no_minority_for_a_quorum(reported_n, reads):
    """A protocol without the shared core reports no number."""
    config = ClusterConfig(CONFIG.replicas[:1], protocol="unreplicated")
    port, server_port, outcomes = ClockPort(CLIENT, replicas=1), ClockPort(0, replicas=1), []
    server = Server(server_port, config, 0, ServiceMachine(KeyValueStore), BOOTSTRAP)
    client = protocol("unreplicated").client(port, msgspec.structs.replace(config, epoch=Epoch(1, "0123456789abcdef")))
    client.call(ServiceCodec(KeyValueStore).encode("get", (b"key",)), outcomes.append, 1_000 * MS, reads=reads)
    for _ in range(5):
        port.end_burst(client)
        for _, message in port.take_sent():
            server.on_message(CLIENT, message)
        server_port.end_burst(server)
        for _, message in server_port.take_sent():
            client.on_message(0, msgspec.structs.replace(message, replicas=reported_n) if isinstance(message, TimeReply) else message)
    assert outcomes == ([] if reported_n == 3 else [b"\xc0"])
    assert not reads or server.state.log.last == 0
    if reported_n == 3 and not reads:
        port.advance(2_000 * MS)
        client.on_timer("tick")
        assert "was not sent. The cluster has 3 members, and this client calls 1" in str(outcomes[0])


@pytest.mark.parametrize("reported_n", [1, 3])
@pytest.mark.parametrize("reads", [False, True])
def test_the_member_count_holds_for_one_cluster_id(reported_n, reads):
    """A restored cluster has reached the epoch that the client knows from the previous cluster."""
    config = ClusterConfig(CONFIG.replicas[:1], protocol="unreplicated")
    port, server_port, outcomes = ClockPort(CLIENT, replicas=1), ClockPort(0, replicas=1), []
    server = Server(server_port, config, 0, ServiceMachine(KeyValueStore), BOOTSTRAP)
    client = protocol("unreplicated").client(port, config)
    client.follow(Membership(1, bytes(8), bytes(16), config.places, (1,), 0, 9, bytes(16)))
    client.call(ServiceCodec(KeyValueStore).encode("get", (b"key",)), outcomes.append, 1_000 * MS, reads=reads)
    for _ in range(5):
        port.end_burst(client)
        for _, message in port.take_sent():
            server.on_message(CLIENT, message)
        server_port.end_burst(server)
        for _, message in server_port.take_sent():
            client.on_message(0, msgspec.structs.replace(message, replicas=reported_n) if isinstance(message, TimeReply) else message)
        port.advance(50 * MS)
        server_port.advance(50 * MS)
        client.on_timer("late queries")
    assert outcomes == ([] if reported_n == 3 else [b"\xc0"])


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_no_quorum_counts_while_the_member_count_of_a_cluster_is_unknown(is_confirmed):
    """The client still has a time, because its machine was paused or the word of the members came late."""
    config, cluster_id = ClusterConfig(CONFIG.replicas[:1]), b"present life...."
    port, outcomes = ClockPort(CLIENT, replicas=1), []
    client = protocol("speculative").client(port, config)
    client.on_message(0, TimeReply(port.boot_ns, T, T, life=cluster_id, replicas=1))
    client.follow(Membership(1, bytes(8), cluster_id if is_confirmed else bytes(16), config.places, (1,), 0, 9, bytes(16)))
    client.call(b"write", outcomes.append)
    for result in (msgspec.msgpack.encode(session_name(cluster_id, bytes(16))), b"done"):
        port.end_burst(client)
        [request] = [message for _, message in port.take_sent() if isinstance(message, Request)]
        client.on_message(0, SpeculativeReply(0, 1, b"", request.session, request.number, (result,), False))
    assert outcomes == [b"done"] * is_confirmed


def test_a_clock_beyond_what_a_message_can_carry_does_not_spoil_the_replies():
    port, clock = clock_of(error_ns=1 << 62)
    hear(clock, port, 0, 0)
    port.take_sent()
    clock.on_get_time(CLIENT, GetTime(0))
    [(_, reported)] = port.take_sent()
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(reported), type=TimeReply).cluster_ns == T + port.now_ns


def test_a_client_that_reads_the_time_late_stamps_no_call_long_before_it_began():
    """Its event loop is blocked for 0.8 s at a time. A lease would end that much earlier than its holder expects."""
    port = ClockPort(CLIENT, replicas=3)
    client = AdaptiveClient(port, CONFIG)
    client.call(b"early", lambda outcome: None)
    port.end_burst(client)
    replied(client, port, msgspec.msgpack.encode(1 << 62))
    for _ in range(2):
        reply = TimeReply(port.now_ns, T + port.now_ns, T + port.now_ns, TimeQuality.FRESH)
        port.advance(800 * MS)
        for replica in range(3):
            hear_client(client, port, replica, reply)
    replied(client, port, b"done")
    assert client.is_idle, "that call has waited long enough"
    port.take_sent()
    began_ns = T + port.now_ns
    client.call(b"lock", lambda outcome: None)
    for _ in range(140):
        port.end_burst(client)
        client.check_invariants()
        port.advance(5 * MS)
        client.on_timer("tick")
    assert {message.time_ns for _, message in port.sent if isinstance(message, Request)} == {began_ns - 150 * MS}
