"""The cluster's time among simulated machines, while wall clocks are set, machines sleep and leaders change."""

from itertools import permutations

import pytest

from stretto import Cell, Service, query
from stretto.core.errors import RequestTimeout
from stretto.lab.simulation.world import EPOCH_NS
from stretto.replication.clocks.cluster_time import Timekeeper
from stretto.services.service import ServiceMachine
from support.kinds import all_if_thorough
from support.timed_cluster import HOUR_S, PROTOCOLS, SECOND, Cluster


def about(seconds):
    return pytest.approx(seconds, abs=0.2)


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
@pytest.mark.parametrize("step_s", [HOUR_S, -HOUR_S])
def test_clocks_that_are_set_move_the_time_by_a_twentieth(name, step_s):
    cluster = Cluster(name)
    assert cluster.ahead_s() == about(0)
    cluster.set_clocks(step_s)
    cluster.run(10)
    assert cluster.ahead_s() == about(0.45 * step_s / HOUR_S)
    assert cluster.replicas[-1].node.metrics()["time_ahead_s"] == about(-step_s + 0.45 * step_s / HOUR_S)


@pytest.mark.thorough
def test_the_time_reaches_the_clocks_while_clients_call():
    """Their timestamps are a little ahead of a time that is slowed down, and must not pull it back up."""
    cluster = Cluster(ahead_s=1)
    cluster.set_clocks(0)
    for _ in range(80):
        cluster.call()
        cluster.run(0.3)
    assert cluster.ahead_s() == pytest.approx(0, abs=0.005)


def test_a_client_whose_machine_has_slept_stamps_with_the_present_time():
    cluster = Cluster()
    cluster.call()
    cluster.suspend(cluster.clients[0], 10, notices=True)
    assert cluster.ahead_s() == about(0)


def test_a_client_that_was_idle_asks_before_it_timestamps():
    cluster = Cluster()
    cluster.call()
    cluster.set_clocks(HOUR_S)
    cluster.run(40)
    assert cluster.ahead_s() == about(1)  # during quiescence, the time is steered half as fast


def test_a_client_that_stands_still_between_request_and_answer_asks_again():
    cluster = Cluster()
    cluster.call()
    cluster.run(3)
    machine, outcomes = cluster.clients[0], []
    machine.submit(machine.node.call, b"", outcomes.append)
    incarnation = machine.hold()
    cluster.run(1.5)
    machine.release(incarnation)
    cluster.run(0.1)
    assert float(outcomes[0]) == about(cluster.world.now_ns / SECOND)


def test_a_new_leader_goes_on_with_the_time_and_not_with_the_clocks():
    cluster = Cluster()
    cluster.set_clocks(HOUR_S)
    cluster.lifecycle.crash(cluster.replicas[0])
    cluster.run(1)
    assert cluster.ahead_s() == about(0)
    assert cluster.replicas[1].node.leader == 1


def test_a_new_leader_whose_virtual_machine_was_paused_takes_the_time_of_the_others():
    cluster = Cluster()
    incarnation = cluster.replicas[1].hold()
    cluster.run(10)
    cluster.lifecycle.crash(cluster.replicas[0])
    cluster.replicas[1].take_back_time(10 * SECOND)
    cluster.replicas[1].release(incarnation)
    cluster.run(5)
    assert cluster.replicas[1].node.leader == 1
    assert cluster.ahead_s() == pytest.approx(0, abs=0.4)


def test_a_follower_whose_virtual_machine_was_paused_misleads_no_client():
    cluster = Cluster()
    cluster.call()
    cluster.run(3)
    cluster.replicas[1].take_back_time(3 * SECOND)
    cluster.lifecycle.crash(cluster.replicas[2])
    assert cluster.ahead_s() == about(0)


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
@pytest.mark.parametrize("pauses_s", [[8], [0.07] * 10], ids=["long", "short"])
def test_a_client_whose_virtual_machine_was_paused_asks_before_it_stamps(name, pauses_s):
    cluster = Cluster(name)
    for pause_s in pauses_s:
        cluster.call()
        cluster.suspend(cluster.clients[0], pause_s, notices=False)
    assert cluster.ahead_s() == about(0)


def test_a_leader_whose_clock_has_was_paused_catches_up_with_its_followers():
    cluster = Cluster()
    cluster.run(3)
    cluster.replicas[0].take_back_time(SECOND)
    cluster.replicas[0].wall_offset_ns += SECOND
    cluster.run(4)
    assert cluster.ahead_s() == about(0)


def test_a_paused_leader_takes_the_time_of_a_follower_that_has_not_heard_it_for_seconds():
    """Its wall clock is not set right, so only the follower's time shows the pause."""
    cluster = Cluster()
    leader = cluster.replicas[0]
    cluster.lifecycle.crash(cluster.replicas[1])
    incarnation = leader.hold()
    cluster.run(4)
    leader.take_back_time(4 * SECOND)
    leader.release(incarnation)
    cluster.run(1.5)
    assert cluster.ahead_s() == about(0)


def test_a_replica_whose_wall_clock_shows_a_pause_reports_no_time_until_others_confirm_it():
    """A client that hears nobody else would believe it."""
    cluster = Cluster()
    leader, follower, dead = cluster.replicas
    cluster.lifecycle.crash(dead)
    cluster.run(3)
    incarnation = follower.hold()
    cluster.suspend(leader, 8, notices=False)
    machine, outcomes = cluster.clients[0], []
    machine.submit(machine.node.call, b"", outcomes.append)
    called_s = cluster.world.now_ns / SECOND
    cluster.run(1.5)
    follower.release(incarnation)
    cluster.run(2)
    assert float(outcomes[0]) >= called_s


def test_a_time_that_fell_behind_unnoticed_does_not_jump_when_a_witness_returns():
    """The leader was paused, and its only follower has forgotten the time."""
    cluster = Cluster(durability="disk")
    leader, restarted, witness = cluster.replicas
    incarnation = witness.hold()
    cluster.lifecycle.crash(restarted)
    cluster.suspend(leader, 8, notices=False)
    cluster.lifecycle.restart(restarted)
    cluster.run(1)
    behind_s = cluster.ahead_s()
    assert behind_s < -7
    witness.release(incarnation)
    cluster.run(3)
    assert cluster.ahead_s() == about(behind_s + 0.15)


@pytest.mark.thorough
def test_a_time_that_only_the_leader_has_timestamps_no_call(monkeypatch):
    """The next leader need not hear of that time, and would jump to the witness's."""
    cluster = Cluster(durability="disk")
    leader, restarted, witness = cluster.replicas
    witness.hold()
    cluster.lifecycle.crash(restarted)
    cluster.suspend(leader, 8, notices=False)
    hear = Timekeeper.hear
    monkeypatch.setattr(Timekeeper, "hear", lambda keeper, source, *told: source == leader.address or hear(keeper, source, *told))
    cluster.lifecycle.restart(restarted)
    assert isinstance(cluster.call(), RequestTimeout)
    monkeypatch.undo()
    assert cluster.ahead_s() < -7


def test_a_replica_that_was_away_while_the_time_was_slowed_down_does_not_move_it_ahead(monkeypatch):
    """The leader hears its time before it hears the leader's."""
    cluster = Cluster()
    cluster.set_clocks(-HOUR_S)
    cluster.run(3)
    incarnation = cluster.replicas[2].hold()
    cluster.run(60)
    behind_s = cluster.ahead_s()
    with monkeypatch.context() as deaf:
        deaf.setattr(cluster.replicas[2].node.clock.keeper, "hear", lambda *_: None)
        cluster.replicas[2].release(incarnation)
        cluster.run(2)
    assert cluster.ahead_s() == about(behind_s - 0.1)


@pytest.mark.sampled
@pytest.mark.parametrize("away", [1, 2])
@pytest.mark.parametrize(("step_s", "own_step_s", "max_lost_s"), [(-HOUR_S, -HOUR_S, 3.2), (-HOUR_S, 0, 3.2), (0, 0, 0.2)])
def test_the_only_time_that_is_left_does_not_undo_the_steering_that_it_has_missed(away, step_s, own_step_s, max_lost_s):
    """The leader dies, and the other follower forgets the time. A jump ahead would end leases early."""
    cluster = Cluster(durability="disk")
    incarnation = cluster.replicas[away].hold()
    cluster.set_clocks(step_s)
    cluster.replicas[away].wall_offset_ns = own_step_s * SECOND
    cluster.run(60)
    before_s = cluster.ahead_s()
    for index in (0, 3 - away):
        cluster.lifecycle.crash(cluster.replicas[index])
    cluster.lifecycle.restart(cluster.replicas[3 - away])
    cluster.replicas[away].release(incarnation)
    cluster.run(3)
    assert -max_lost_s < cluster.ahead_s() - before_s < 0.2


@pytest.mark.parametrize("dead", [0, 1])
def test_calls_go_on_at_once_when_all_machines_of_a_quiescent_cluster_have_slept(dead):
    cluster = Cluster(dead=dead)
    cluster.call()
    cluster.run(5)
    machines = [*cluster.lifecycle.running(), *cluster.clients]
    incarnations = [machine.hold() for machine in machines]
    cluster.run(60)
    for machine in machines:
        machine.take_back_time(60 * SECOND)
        machine.slept_ns += 60 * SECOND
    for machine, incarnation in zip(machines, incarnations, strict=True):
        machine.release(incarnation)
    woke_ns = cluster.world.now_ns
    assert cluster.ahead_s() == about(0)
    assert cluster.world.now_ns - woke_ns < SECOND / 4


@pytest.mark.thorough
def test_a_quiescent_cluster_reports_the_time_whenever_it_is_asked():
    cluster = Cluster("adaptive")
    cluster.call()
    for tenths in range(21, 61, 3):
        cluster.run(tenths / 10)
        asked_ns = cluster.world.now_ns
        assert cluster.ahead_s() == about(0)
        assert cluster.world.now_ns - asked_ns < SECOND / 100


def test_time_goes_on_from_the_log_when_all_are_restarted_with_clocks_that_are_behind_it():
    cluster = Cluster(ahead_s=HOUR_S, durability="disk")
    before_s = cluster.time_s()
    cluster.set_clocks(0)
    for machine in cluster.replicas:
        cluster.lifecycle.crash(machine)
    for machine in cluster.replicas:
        cluster.lifecycle.restart(machine)
    cluster.run(4)
    assert cluster.time_s() - before_s == about(3.8)


def test_without_a_majority_nothing_is_stamped_and_the_error_says_that_replicas_answer():
    cluster = Cluster()
    cluster.call()
    for machine in cluster.replicas[1:]:
        cluster.lifecycle.crash(machine)
    cluster.run(4)
    error = cluster.call()
    assert isinstance(error, RequestTimeout)
    assert str(error).endswith("the operation was not sent")


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["multipaxos", "adaptive"])
@pytest.mark.parametrize("paused", [0, 1, 2])
@pytest.mark.parametrize("paused_s", [0, 20])
def test_a_replica_that_has_missed_the_restart_of_the_others_does_not_bring_its_time_back(name, paused, paused_s):
    """The others went on from the log's time, which is behind by the idle time, and may have granted leases by that."""
    cluster = Cluster(name, durability="disk")
    cluster.set_clocks(-HOUR_S)
    cluster.call()
    cluster.run(30)
    incarnation, others = (
        cluster.replicas[paused].hold(),
        [machine for machine in cluster.replicas if machine is not cluster.replicas[paused]],
    )
    for machine in others:
        cluster.lifecycle.crash(machine)
    for machine in others:
        cluster.lifecycle.restart(machine)
    cluster.run(0.5)
    behind_s = cluster.ahead_s(2)
    assert behind_s < -25
    cluster.run(paused_s)
    cluster.replicas[paused].release(incarnation)
    for down in others:
        cluster.run(0.1)
        assert cluster.ahead_s() <= behind_s + 0.2
        cluster.lifecycle.crash(down)
        cluster.run(1)
        assert cluster.ahead_s() <= behind_s + 0.2
        cluster.lifecycle.restart(down)
        cluster.run(1)


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["multipaxos", "adaptive"])
@pytest.mark.parametrize("idle_s", [0, 20])
def test_a_time_that_a_paused_leader_took_from_the_clocks_and_told_nobody_does_not_count_later(name, idle_s):
    """The others went on with the previous time, which a replica that was not restarted still had."""
    cluster = Cluster(name, durability="disk")
    cluster.set_clocks(HOUR_S)
    cluster.call()
    *restarted, witness = cluster.replicas
    incarnation = witness.hold()
    for machine in restarted:
        cluster.lifecycle.crash(machine)
    for machine in restarted:
        cluster.lifecycle.restart(machine)
    while not (timed := [machine for machine in restarted if machine.node.clock.keeper.offset_ns is not None]):
        cluster.world.run(cluster.world.next_ns, 1_000)
    (leader,) = timed
    leader_cluster_id = leader.hold()
    cluster.run(4)
    witness.release(incarnation)
    cluster.run(4)
    assert cluster.ahead_s() < 1
    cluster.run(idle_s)
    leader.release(leader_cluster_id)
    cluster.run(2)
    assert cluster.ahead_s() < 2


@pytest.mark.parametrize("away", [1, 2])
def test_replicas_that_were_only_away_do_not_move_the_time_ahead_although_the_clocks_were_set_back_and_forth(away):
    cluster = Cluster()
    returning, staying = cluster.replicas[away], cluster.replicas[3 - away]
    incarnation = returning.hold()
    cluster.set_clocks(-HOUR_S)
    cluster.run(30)
    before_s = cluster.ahead_s()
    staying_cluster_id = staying.hold()
    cluster.set_clocks(0)
    cluster.lifecycle.crash(cluster.replicas[0])
    cluster.run(10)
    returning.release(incarnation)
    staying.release(staying_cluster_id)
    cluster.run(1)
    assert cluster.ahead_s() < before_s + 0.2


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
@pytest.mark.parametrize("n", [1, 3])
@pytest.mark.parametrize("is_set_right", [True, False])
def test_a_client_that_counted_on_while_all_replicas_were_paused_ends_no_lease(name, n, is_set_right):
    cluster, lost_ns = Cluster(name, n=n), 3 * SECOND // 2
    cluster.call(0)
    incarnations = [machine.hold() for machine in cluster.replicas]
    cluster.run(lost_ns / SECOND)
    for machine, incarnation in zip(cluster.replicas, incarnations, strict=True):
        machine.take_back_time(lost_ns)
        machine.wall_offset_ns += lost_ns * is_set_right
        machine.release(incarnation)
    assert cluster.gain_s(holder=1, rival=0) < 0.3


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
def test_a_client_whose_boot_clock_jumps_ends_no_lease(name):
    cluster = Cluster(name)
    cluster.call(0)
    cluster.clients[0].slept_ns += 3 * SECOND // 2
    assert cluster.gain_s(holder=1, rival=0) < 0.3


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
def test_a_client_that_ran_before_all_replicas_went_on_from_the_log_ends_no_lease(name):
    cluster = Cluster(name, durability="disk")
    cluster.set_clocks(-HOUR_S)
    cluster.call(0)
    for machine in cluster.replicas:
        cluster.lifecycle.crash(machine)
    cluster.run(1)
    for machine in cluster.replicas:
        cluster.lifecycle.restart(machine)
    cluster.call(1)
    assert cluster.gain_s(holder=1, rival=0) < 0.3


@pytest.mark.thorough
@pytest.mark.parametrize("step_s", [HOUR_S, -HOUR_S])
def test_steering_drops_no_request(step_s):
    cluster = Cluster("adaptive")
    cluster.set_clocks(step_s)
    for tenths in range(1, 25):
        cluster.run(tenths / 10)
        cluster.call()
    assert not any("stamped far ahead of the cluster's time" in machine.node.group.ignored for machine in cluster.replicas)


def test_a_leader_that_a_timestamp_shows_to_be_behind_asks_for_the_time_at_once():
    cluster = Cluster()
    cluster.call()
    leader = cluster.replicas[0]
    leader.submit(lambda *_: leader.node.clock.on_timer(), None, None)
    cluster.run(0.05)
    for machine in (*cluster.replicas[1:], *cluster.clients):  # all but the leader count a second more
        machine.slept_ns += SECOND
    called_ns = cluster.world.now_ns
    cluster.call()
    assert cluster.world.now_ns - called_ns < SECOND / 4


def test_the_time_goes_on_after_a_start_with_clocks_of_another_century():
    cluster = Cluster("adaptive", ahead_s=80 * 365 * 24 * HOUR_S)
    cluster.call()
    cluster.set_clocks(0)
    cluster.run(5)
    before_s = cluster.time_s()
    cluster.run(10)
    assert cluster.time_s() - before_s > 9


class Dated(Service):
    version = 2

    def __init__(self) -> None:
        self.upgraded_ns = Cell[int](0)

    def upgrade(self, old: int) -> None:
        self.upgraded_ns.value = self.now_ns

    @query
    def upgraded(self) -> int:
        return self.upgraded_ns.value


class DatedAgain(Service):
    version = 3

    def __init__(self) -> None:
        self.upgraded_ns = Cell[int](0)

    def upgrade(self, old: int) -> None:
        if old < 3:
            self.upgraded_ns.value = max(self.upgraded_ns.value, self.now_ns)

    @query
    def upgraded(self) -> int:
        return self.upgraded_ns.value


@pytest.mark.sampled
@pytest.mark.parametrize("name", PROTOCOLS)
def test_an_upgrade_has_the_present_time_in_a_new_and_in_an_idle_cluster(name):
    def upgraded_s():
        return [(machine.node.state.machine.service.upgraded_ns.value - EPOCH_NS) // SECOND for machine in cluster.replicas]

    service = Dated
    cluster = Cluster(name, machine=lambda: ServiceMachine(service), durability="disk")
    assert set(upgraded_s()) == {0}
    cluster.run(20.5)
    service = DatedAgain
    for step in (cluster.lifecycle.crash, cluster.lifecycle.restart):
        for machine in cluster.replicas:
            step(machine)
    cluster.run(2)
    assert set(upgraded_s()) == {21}


@pytest.mark.grid(in_ci=16)
@pytest.mark.sampled
@pytest.mark.parametrize("name", all_if_thorough(PROTOCOLS[:-1], "adaptive"))
@pytest.mark.parametrize(("paused", "down"), list(permutations(range(3), 2)))
@pytest.mark.parametrize("together_s", [0, 2])
def test_a_call_that_one_replica_has_kept_from_a_previous_time_does_not_bring_that_time_back(name, paused, down, together_s):
    cluster = Cluster(name, durability="disk")
    keeper, bystander = cluster.replicas[paused], cluster.clients[0]
    others = [machine for machine in cluster.replicas if machine is not keeper]
    cluster.set_clocks(-HOUR_S)
    cluster.call()
    cluster.run(30)
    bystander.submit(lambda *_: bystander.node._clock.ask(0))
    cluster.run(0.1)
    for machine in others:
        cluster.lifecycle.crash(machine)
    bystander.submit(bystander.node.call, b"", lambda outcome: None)
    cluster.run(0.01)
    incarnation = keeper.hold()
    for machine in others:
        cluster.lifecycle.restart(machine)
    cluster.run(6)
    behind_s = cluster.ahead_s(2)
    assert behind_s < -25
    keeper.release(incarnation)
    cluster.run(together_s)
    cluster.lifecycle.crash(cluster.replicas[down])
    cluster.run(1)
    assert cluster.ahead_s(1) <= behind_s + 0.2


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(("step_s", "idle_s"), [(-HOUR_S, 0), (0, 1)], ids=["clocks behind the log", "log behind the call"])
def test_a_call_goes_on_at_once_after_a_power_cut(step_s, idle_s, seed):
    """The client repeats it when the leader announces itself, and then not for seconds."""
    cluster = Cluster("adaptive", durability="disk", seed=seed)
    cluster.set_clocks(step_s)
    cluster.call()
    cluster.run(idle_s)
    for machine in cluster.replicas:
        cluster.lifecycle.crash(machine)
    client, outcomes = cluster.clients[0], []
    client.submit(client.node.call, b"", outcomes.append)
    cluster.run(2)
    for machine in cluster.replicas:
        cluster.lifecycle.restart(machine)
        cluster.run(0.05)
    assert [type(outcome) for outcome in outcomes] == [bytes]


@pytest.mark.parametrize("name", all_if_thorough(PROTOCOLS, "adaptive"))
@pytest.mark.parametrize("down_s", [0.6, 1.2])
def test_the_next_call_after_a_short_power_cut_is_not_stamped_with_the_time_before_it(name, down_s):
    cluster = Cluster(name, durability="disk")
    cluster.set_clocks(-HOUR_S)
    cluster.call()
    for machine in cluster.replicas:
        cluster.lifecycle.crash(machine)
    client, answered_ns = cluster.clients[0], []

    def call_again(outcome):
        assert type(outcome) is bytes
        answered_ns.append(cluster.world.now_ns)
        if len(answered_ns) == 1:
            client.node.call(b"", call_again)

    client.submit(client.node.call, b"", call_again)
    cluster.run(down_s)
    for machine in cluster.replicas:
        cluster.lifecycle.restart(machine)
    cluster.run(0.1)
    client.submit(lambda *_: client.node.send_again())
    cluster.run(4)
    assert answered_ns[1] - answered_ns[0] < 0.3 * SECOND


@pytest.mark.parametrize("name", all_if_thorough(PROTOCOLS, "adaptive"))
@pytest.mark.parametrize("down_s", [1.5, 2.2, 3.0])
def test_a_call_ends_soon_after_a_power_cut_even_if_the_announcement_is_lost(name, down_s, monkeypatch):
    monkeypatch.setattr("stretto.replication.clients.session_client.SessionClient.on_other_answer", lambda *_: None)
    cluster = Cluster(name, durability="disk")
    cluster.call()
    for machine in cluster.replicas:
        cluster.lifecycle.crash(machine)
    client, outcomes = cluster.clients[0], []
    client.submit(client.node.call, b"", outcomes.append)
    cluster.run(down_s)
    for machine in cluster.replicas:
        cluster.lifecycle.restart(machine)
    cluster.run(0.5)
    assert [type(outcome) for outcome in outcomes] == [bytes]
