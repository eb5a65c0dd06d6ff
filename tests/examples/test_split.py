"""The recipe in `examples/split.py` loses no write and opens no slot in two clusters, whatever happens to its movers."""

import os
import signal
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count, cycle, islice
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import strategies as st

import split
import stretto
from split import Accounts, Frozen, Moved, Router, WrongCluster, move_slot, slot_of
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from stretto.services.codec import ServiceCodec
from stretto.services.service import newest
from stretto.testing import check_service, local
from support.waiting import wait_for

EXAMPLES = Path(split.__file__).parent
SLOT = 256


def keys_in_slot(number):
    return list(islice((key for key in map(str, count()) if slot_of(key) == SLOT), number))


KEYS = keys_in_slot(3)
MOVER_METHODS = ("last_move", "freeze", "page", "receive", "drop")
STEPS, FREEZE_STEP = 13, 2
"""The number of calls by which a mover takes KEYS from a to b, in two pages; and the index of its `freeze`."""


class Killed(Exception):
    pass


class World:
    """Three clusters in this process. After each call of a mover, every cluster is offered a deposit for every key."""

    def __init__(self):
        self.clusters = {name: local(Accounts) for name in "abc"}
        self.paid, self.calls = 0, []
        for name, accounts in self.clusters.items():
            accounts.enroll(name)
        self.deposit()

    def deposit(self):
        """Returns the clusters in which the slot is open."""
        balances = {}
        for name, accounts in self.clusters.items():
            with suppress(Moved):
                balances[name] = [accounts.deposit(key, 1) for key in KEYS]
        assert len(balances) <= 1, "the slot is open in two clusters"
        self.paid += len(balances)
        assert all(each == [self.paid] * len(KEYS) for each in balances.values()), "a write is lost"
        return list(balances)

    def move(self, target, before=lambda step: None):
        """Run a mover. `before(step)` runs ahead of each of its calls."""

        def call(name, method, *arguments):
            step = next(steps)
            assert step < 100, "the mover does not end"
            self.calls.append(pending := partial(getattr(self.clusters[name], method), *arguments))
            before(step)
            result = pending()
            self.deposit()
            return result

        steps = count()
        move_slot(lambda name: SimpleNamespace(**{method: partial(call, name, method) for method in MOVER_METHODS}), SLOT, target)

    def kill_mover(self, target, at):
        """Run a mover that dies with this step in flight. Returns that call, which has not arrived; None if the mover has ended before."""

        def die(step):
            if step == at:
                raise Killed

        with suppress(Killed):
            return self.move(target, die)
        return self.calls[-1]

    def check_home(self, home):
        """The slot is open there, clients find it with any map, and no other cluster keeps its rows."""
        assert self.deposit() == [home]
        for name, accounts in self.clusters.items():
            router = Router(self.clusters.get, timeout_s=0)
            router.homes[SLOT] = name
            assert router.call(KEYS[0], lambda accounts: accounts.balance(KEYS[0])) == self.paid
            assert name == home or accounts.page(accounts.last_move(name, SLOT)) == {}


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(split, "PAGE_ROWS", 2)
    return World()


def test_steps_cover_a_whole_move(world):
    world.move("b")
    assert len(world.calls) == STEPS


@pytest.mark.sampled
@pytest.mark.parametrize("target", ["b", "a", "c"], ids=["again", "back", "elsewhere"])
@pytest.mark.parametrize("step", range(STEPS))
def test_next_mover_finishes_after_a_kill_at_any_step(world, step, target):
    in_flight = world.kill_mover("b", step)
    world.move(target)
    world.check_home(target)
    in_flight()
    if (step, target) == (FREEZE_STEP, "a"):  # no move had begun, so the late call begins one
        world.move(target)
    world.check_home(target)


@pytest.mark.sampled
@pytest.mark.parametrize("route", ["ba", "bab", "bcab", "bcb"])
def test_late_calls_change_nothing(world, route):
    """Before each step, all earlier calls arrive again, as if they had timed out and been repeated."""

    def repeat_calls(step=None):
        for call in world.calls[:-1]:
            call()

    for target in route:
        world.move(target, repeat_calls)
        repeat_calls()
        world.check_home(target)


@pytest.mark.grid(in_ci=30)
@pytest.mark.sampled
@pytest.mark.parametrize("step", [5, *range(5), *range(6, STEPS)])
@pytest.mark.parametrize("other_step", [10, *range(10), *range(11, STEPS + 4)])
def test_paused_mover_harms_no_later_move(world, step, other_step):
    """While one mover pauses, a second finishes its move, and a third dies on the slot's way back."""

    def overtake(now):
        if now == step:
            world.move("b")
            world.kill_mover("a", other_step)

    world.move("b", overtake)
    world.move("c")
    world.check_home("c")


@pytest.mark.sampled
@pytest.mark.parametrize("step", range(FREEZE_STEP + 1, STEPS - 1))
def test_only_the_dead_movers_slot_is_frozen(world, step):
    world.kill_mover("b", step)
    router = Router(world.clusters.get, timeout_s=0)
    with pytest.raises(Frozen, match=f"slot {SLOT} is frozen"):
        router.call(KEYS[0], lambda accounts: accounts.deposit(KEYS[0], 1))
    with pytest.raises(Frozen):
        router.call(KEYS[0], lambda accounts: accounts.balance(KEYS[0]))
    assert router.call("Ada", lambda accounts: accounts.deposit("Ada", 1)) == 1


def test_wrong_target_is_refused_before_the_slot_is_frozen(world):
    new = local(Accounts)
    for target in (new, world.clusters["a"]):
        with pytest.raises(WrongCluster):
            move_slot((world.clusters | {"d": target}).get, SLOT, "d")
    with pytest.raises(WrongCluster):
        new.deposit("Ada", 1)
    with pytest.raises(WrongCluster):
        world.clusters["b"].enroll("a")
    assert world.deposit() == ["a"]


def test_cluster_with_a_memory_alarm_gives_a_slot_away(world):
    def call(method, *arguments):
        return codec.decode(method, machine.execute(codec.encode(method, arguments), 1, 0)[0])

    machine, codec = newest(Accounts), ServiceCodec(Accounts)
    call("enroll", "a")
    call("deposit", KEYS[0], 7)
    machine.set_memory_alarm(True)
    with pytest.raises(stretto.OutOfMemory):
        call("deposit", KEYS[1], 7)
    full = SimpleNamespace(**{method: partial(call, method) for method in MOVER_METHODS})
    move_slot((world.clusters | {"a": full}).get, SLOT, "b")
    assert world.clusters["b"].balance(KEYS[0]) == 7


@pytest.mark.processes
@pytest.mark.thorough
def test_accounts_can_be_replicated():
    check_service(Accounts, arguments={"enroll": {"name": st.just("a")}}, max_examples=30)


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """The current directory, with the example in it. The clusters that were started there are stopped."""
    (tmp_path / "split.py").write_bytes((EXAMPLES / "split.py").read_bytes())
    monkeypatch.chdir(tmp_path)
    yield tmp_path
    for file in tmp_path.glob("*/cluster.toml"):
        LocalCluster(file.parent).stop()


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.thorough
def test_commands_of_the_capacity_page_move_a_key(folder):
    page = (EXAMPLES.parent / "docs" / "how-to" / "capacity.md").read_text(encoding="utf-8")
    commands = page.split("## Split a full cluster\n")[1].split("```sh\n")[1].partition("```")[0]
    script = f'set -e\npython() {{ "{sys.executable}" "$@"; }}\nstretto() {{ python -m stretto "$@"; }}\n{commands}'
    done = subprocess.run(["bash", "-c", script], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert commands.partition("# ")[2].splitlines()[0] in done.stdout.splitlines()


HALTING_MOVER = f"""
import signal, sys, split, stretto

def call(cluster, method, *arguments, call=stretto.Cluster.call, pages=[]):
    result = call(cluster, method, *arguments)
    if method.__name__ == "receive" and arguments[0].slot == {SLOT}:
        pages.append(arguments[1])
        if len(pages) == 2:
            print("halfway", flush=True)
            signal.pause()
    return result

stretto.Cluster.call = call
split.main(sys.argv[1:])
"""
"""Waits to be killed when the first page of SLOT is only at the target, the second in both clusters, and the third only at the source."""


@pytest.mark.release
@pytest.mark.thorough
@pytest.mark.own_python
def test_mover_that_is_killed_under_load_loses_no_deposit(folder, start_python):
    def pay(keys):
        router, paid = Router(clusters.get, timeout_s=0.05), Counter()
        for key in cycle(keys):
            if stop.is_set():
                return paid
            try:
                router.call(key, lambda accounts, key=key: accounts.deposit(key, 1))
                paid[key] += 1
                served.append(key)
            except Frozen:
                refused.append(key)
        return paid

    def wait_for_deposits(number):
        enough = len(served) + number
        wait_for(lambda: len(served) >= enough or any(worker.done() for worker in workers))

    crowded, others = keys_in_slot(250), [f"key {number}" for number in range(1_000)]
    clusters, served, refused, stop = {}, [], [], threading.Event()
    with ExitStack() as stack:
        for name in "ab":
            LocalCluster.create(folder / name, loopback_config(3, "adaptive", "split:Accounts", durability="disk")).start()
            clusters[name] = stack.enter_context(stretto.connect(f"{name}/cluster.toml", request_timeout_ms=120_000)).service(Accounts)
            clusters[name].enroll(name)
        for key in crowded + others:
            clusters["a"].deposit(key, 1)
        with ThreadPoolExecutor(4) as pool:
            workers = [pool.submit(pay, keys) for keys in (crowded, crowded[::-1], others, others[::-1])]
            try:
                wait_for_deposits(100)
                mover = start_python("-c", HALTING_MOVER, "move", "0", "511", "b")
                assert mover.stdout.readline() == "halfway\n", mover.stderr.read()
                os.kill(mover.pid, signal.SIGKILL)
                assert mover.wait() == -signal.SIGKILL
                refused.clear()
                wait_for(lambda: set(refused) & set(crowded))
                wait_for_deposits(100)
                mover = start_python("split.py", "move", "0", "511", "b")
                assert mover.communicate() == ("slots 0 to 511 are in cluster b\n", "")
                wait_for_deposits(500)
            finally:
                stop.set()
        expected = sum((worker.result() for worker in workers), Counter(crowded + others))
        for key, balance in expected.items():
            home, other = "ba" if slot_of(key) <= 511 else "ab"
            assert clusters[home].balance(key) == balance
            with pytest.raises(Moved):
                clusters[other].deposit(key, 1)
        assert not any(clusters["a"].page(clusters["a"].last_move("a", slot)) for slot in range(512))
