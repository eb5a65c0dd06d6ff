"""What replicas do for watchers, and what that costs, in virtual time."""

from contextlib import ExitStack, closing

import pytest

from stretto import NotPermitted, OperationSkipped
from stretto.batteries import Records
from stretto.core.watch_topics import WATCH_PREFIX, watch_topic
from stretto.replication.messages import Subscribe
from support.simulated_watchers import BOB_IS_BANNED, MS, QUICK_NS, SECOND, SLOW_NS, Tally, WatchedCluster, encoded

pytestmark = pytest.mark.thorough


@pytest.fixture
def begun(monkeypatch):
    with ExitStack() as stack:

        def begin(**settings):
            cluster = stack.enter_context(closing(WatchedCluster(monkeypatch, think_ns=10 * MS, **settings)))
            cluster.call(Tally.add, -1)
            return cluster

        yield begin


def runs(replica):
    return replica.metrics()["watched_query_runs"]


@pytest.mark.parametrize("name", ["adaptive", "speculative", "multipaxos", "fastpaxos"])
def test_a_commit_wakes_only_the_watchers_whose_result_differs(begun, name):
    cluster = begun(name=name)
    changed, same = cluster.watch(Tally.count, 0), cluster.watch(Tally.count, 1, client=1)
    cluster.run(0.5)
    for count in (1, 2, 3):
        cluster.call(Tally.add, 0)
        cluster.run(0.03)
        assert changed == list(range(count + 1))
    assert (same, cluster.connections[1].reads) == ([0], 1)


def test_an_idle_cluster_repeats_no_query_and_forgets_watchers_that_have_left(begun):
    cluster = begun()
    cluster.watch(Tally.count, 0)
    cluster.run(2)
    before = runs(cluster.leader)
    cluster.run(2)
    assert runs(cluster.leader) == before
    cluster.stop_watching()
    cluster.run(4.5)
    for replica in cluster.replicas:
        assert replica.metrics()["watched_queries"] == 0
        assert not replica.watches.timers.keys() & replica.port._deadlines.keys()


def test_an_expiry_wakes_its_watcher_without_a_call(begun):
    cluster = begun()
    cluster.call(Records.write_record, "brief", b"x", None, 550)
    values = cluster.watch(Records.read_record, "brief")
    cluster.run(0.7)
    assert [value and value.value for value in values] == [b"x", None]


def test_many_queries_get_a_fixed_share_of_the_leaders_time(begun):
    cluster = begun()
    for key in range(1, 1_001):
        cluster.watch(Tally.count, key)
    cluster.simulation.load.begin(1_000_000)
    cluster.run(1.5)
    before = runs(cluster.leader)
    cluster.run(1)
    assert 0.05 < (runs(cluster.leader) - before) * QUICK_NS / SECOND < 0.1


def test_watches_that_begin_together_share_their_requests_from_the_start(begun):
    cluster = begun()
    for key in range(200):
        cluster.watch(Tally.count, key)
    cluster.run(0.05)
    assert cluster.leader.metrics()["watched_queries"] == 200
    assert cluster.leader.metrics()["subscribers"] < 20


def test_a_watcher_needs_no_history_of_events(begun):
    cluster = begun()
    values = cluster.watch(Tally.count, 0)
    cluster.run(0.1)
    cluster.call(Tally.add, 1)
    cluster.run(0.05)
    for replica in cluster.replicas:
        replica.port.submit(replica.events.forget, replica.state.committed, ())
    cluster.run(0.01)
    cluster.call(Tally.add, 0)
    cluster.run(0.03)
    assert (values, cluster.connections[0].reads) == ([0, 1], 5)  # with the three writes


def test_a_slow_query_has_a_small_share_and_delays_no_other(begun):
    cluster = begun()
    cluster.watch(Tally.slow, 1)
    cluster.simulation.load.begin(1_000_000)
    cluster.run(2)
    before = [runs(replica) for replica in cluster.replicas]
    cluster.run(2)
    more = {replica: runs(replica) - earlier for replica, earlier in zip(cluster.replicas, before, strict=True)}
    assert 0.02 < more.pop(cluster.leader) * SLOW_NS / (2 * SECOND) < 0.06
    assert not any(more.values())
    quick = cluster.watch(Tally.count, 0, client=1)
    cluster.run(1)
    assert len(quick) > 40


def test_an_interrupted_query_is_not_repeated_and_delays_no_slow_one(begun):
    cluster = begun()
    long, slow = cluster.watch(Tally.long), cluster.watch(Tally.slow, 0, client=1)
    cluster.simulation.load.begin(1_000_000)
    cluster.run(9)
    reads, values = cluster.connections[0].reads, len(slow)
    cluster.run(3)
    assert (long, cluster.connections[0].reads) == ([0], reads)
    assert len(slow) >= values + 3


def test_a_wakeup_counts_although_the_watcher_has_asked_again_during_the_query(begun):
    cluster = begun()
    values = cluster.watch(Tally.endless, 0)
    cluster.run(0.1)
    cluster.start(Tally.add, 0)
    cluster.run(4)
    assert (values[0], type(values[-1])) == (0, OperationSkipped)


@pytest.mark.parametrize("reaches_watcher", [True, False])
def test_a_follower_wakes_the_watcher_if_the_leader_is_cut_off(begun, reaches_watcher):
    """The leader reaches either only the watcher's subscription, or all but that."""
    cluster = begun()
    values = cluster.watch(Tally.count, 0)
    cluster.run(0.5)
    subscriber = cluster.connections[0].subscriber.address
    old, carry = cluster.leader.port.address, cluster.world._network.carry

    def carry_unless_cut(leaves_ns, source, destination, size, deliver):
        def deliver_unless_cut(receiver, arrives_ns):
            if old not in (source, receiver) or (subscriber in (source, receiver)) is reaches_watcher:
                deliver(receiver, arrives_ns)

        carry(leaves_ns, source, destination, size, deliver_unless_cut)

    cluster.world._network.carry = carry_unless_cut
    cluster.call(Tally.add, 0)
    cluster.run(1)
    assert values == [0, 1]


def test_each_key_is_woken_for_its_own_result_at_once_and_without_a_log_entry(begun):
    """Both results are 0 at first, so both keys name one topic. A wakeup for bob would tell him of ada's change."""
    cluster = begun()
    ada, bob = (cluster.watch(Tally.mine, client=client) for client in (0, 1))
    cluster.run(1.5)
    position = cluster.leader.state.log.last
    cluster.call(Tally.add, 0)
    cluster.run(0.03)
    assert (ada, bob, cluster.connections[1].reads) == ([0, 1], [0], 1)
    assert (cluster.leader.state.log.last, cluster.leader.state.asker) == (position + 1, None)


def test_a_key_that_the_guard_refuses_is_woken_whatever_it_guesses(begun, monkeypatch):
    cluster = begun()
    ada, bob = (cluster.watch(Tally.count, 0, client=client) for client in (0, 1))
    cluster.run(0.5)
    cluster.call(Tally.add, BOB_IS_BANNED)
    cluster.run(0.03)
    assert (ada, type(bob[-1])) == ([0], NotPermitted)
    subscriber, woken = cluster.connections[1].subscriber, []
    guesses = tuple(watch_topic(encoded("count", 0), bytes([count])) for count in range(3))
    monkeypatch.setattr(subscriber.node, "on_message", lambda source, reply: woken.extend(getattr(reply, "events", ())))
    subscriber.submit(subscriber.send, cluster.leader.group.index, Subscribe(1, None, guesses, 9))
    cluster.run(0.03)
    assert [topic for _, events in woken for _, topic, _ in events] == list(guesses)


def test_a_topic_cannot_change_the_state_or_raise(begun):
    cluster = begun()
    topics = (WATCH_PREFIX, WATCH_PREFIX + "\xe4!", watch_topic(b"\xc1", b""), watch_topic(encoded("add", 0), b""))
    subscriber = cluster.connections[0].subscriber
    subscriber.submit(subscriber.send, cluster.leader.group.index, Subscribe(1, None, topics))
    cluster.run(0.2)
    assert runs(cluster.leader) >= 2
    assert cluster.call(Tally.count, 0) == 0


def test_a_wakeup_has_the_number_of_no_request(begun, monkeypatch):
    cluster = begun()
    subscriber, replies = cluster.connections[0].subscriber, []
    monkeypatch.setattr(subscriber.node, "on_message", lambda source, reply: replies.append(reply))
    subscriber.submit(subscriber.send, cluster.leader.group.index, Subscribe(7, None, (watch_topic(encoded("count", 0), b"old"),)))
    cluster.run(0.03)
    assert [(reply.number, bool(reply.events)) for reply in replies] == [(7, False), (0, True)]
