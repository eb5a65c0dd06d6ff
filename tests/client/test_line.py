"""The direct line: calls that are alone, and everything that may come between them. Each increment counts once."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from unittest.mock import Mock

import msgspec
import pytest

import stretto
from hosting import local_config
from stretto.apps.kv import KeyValueStore
from stretto.client import line
from stretto.client.line import Lender
from stretto.core.config import Timeouts
from stretto.core.errors import ClusterClosed, OutcomeUnknown
from stretto.replication.client import SessionClient
from stretto.runtime.batching import BATCHED
from stretto.runtime.exchange import Exchange, PlainExchange
from stretto.security.keys import new_ring, read_ring, rotated, write_keys
from waiting import wait_for

CALM = Timeouts(**{name: 50 * time_ms for name, time_ms in msgspec.structs.asdict(Timeouts()).items()})
"""With these, timers are rare, and a busy machine seldom causes the slow path, on which no session is lent."""


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """On a busy machine answers take long, and the line is there to be tested."""
    monkeypatch.setattr(line, "_LONGEST_CALL_NS", 1 << 60)
    monkeypatch.setattr(line, "WAIT_US", 50_000)
    monkeypatch.setattr(line, "_LOAN_S", 3_600)
    monkeypatch.setattr("stretto.replication.client_clock._USABLE_NS", 3_600 * 10**9)


@pytest.fixture
def on_line(monkeypatch):
    """What the line said to each call so far."""
    said = []
    ask = line.Line.ask

    def record(self, *call):
        said.append(ask(self, *call))
        return said[-1]

    monkeypatch.setattr(line.Line, "ask", record)
    return said


@pytest.fixture
def client(processes):
    config = local_config(3, protocol="adaptive", multicast=True)
    processes(config)
    with stretto.connect(config) as cluster:
        yield cluster


def call_until_lent(cluster, key=b"warm"):
    """How many calls that took."""
    store, calls = cluster.service(KeyValueStore), 0
    while cluster._lender.line is None:
        store.increment(key)
        calls += 1
        assert calls < 5_000
    return calls


def with_keys(config, folder):
    if not line.CAN_SEAL:
        pytest.skip("without the C extensions, there is no line with keys")
    write_keys(folder / "ring", new_ring())
    return msgspec.structs.replace(config, keys=str(folder / "ring"))


@pytest.mark.parametrize("has_keys", [False, True])
@pytest.mark.parametrize(("protocol", "multicast"), [("adaptive", True), ("adaptive", False), ("speculative", True)])
def test_calls_that_are_alone_need_no_other_thread(processes, on_line, monkeypatch, tmp_path, protocol, multicast, has_keys):
    monkeypatch.setattr(line, "WAIT_US", 1_000_000)
    config = local_config(3, protocol=protocol, multicast=multicast)
    config = with_keys(config, tmp_path) if has_keys else config
    processes(config)
    with stretto.connect(config) as cluster:
        before = call_until_lent(cluster)
        store = cluster.service(KeyValueStore)
        for number in range(1, 101):
            assert store.increment(b"n") == number
            assert int(store.get(b"n")) == number
        store.put(b"large", bytes(3_000))
        assert store.get(b"large") == bytes(3_000)
        with pytest.raises(stretto.ApplicationError):
            store.increment(b"large")
        assert bytes in map(type, on_line)
        assert cluster.metrics()["completed"] == before + 203


def test_the_line_stamps_nothing_after_a_step_of_the_wall_clock(client, on_line, monkeypatch):
    """The machine may have been paused."""
    call_until_lent(client)
    monkeypatch.setattr(line, "time_ns", lambda: time.time_ns() + 8 * 10**9)
    assert client.call(KeyValueStore.increment, b"once") == 1
    assert on_line[-1] is None


def test_a_call_for_another_life_is_not_sent(client):
    call_until_lent(client)
    assert client.in_life(client.life).call(KeyValueStore.increment, b"once") == 1
    completed, resets = client.metrics()["completed"], client.resets
    with pytest.raises(stretto.ClusterReset, match="not sent"):
        client.in_life(client.life + 1).call(KeyValueStore.increment, b"once")
    assert (client.metrics()["completed"], client.resets) == (completed, resets + 1), "no hidden call may find a new life"
    assert client.call(KeyValueStore.get, b"once") == b"1"


def test_a_new_client_calls_in_the_life_that_another_has_seen(client):
    client.call(KeyValueStore.put, b"key", b"1")
    with stretto.connect(client._host.config, request_timeout_ms=60_000) as new, pytest.raises(stretto.ClusterReset, match="not sent"):
        new.in_life(client.life + 1).call(KeyValueStore.increment, b"key")
    with stretto.connect(client._host.config, request_timeout_ms=60_000) as new:
        assert new.in_life(client.life).call(KeyValueStore.increment, b"key") == 2


def test_a_session_comes_back_after_a_while(client, monkeypatch):
    monkeypatch.setattr(line, "_LOAN_S", 0.01)
    sessions = set()
    for _ in range(5):
        call_until_lent(client)
        sessions.add(client._lender.line.session)
        wait_for(lambda: client._lender.line is None, "the loan ends")
    assert len(sessions) == 1


def test_after_the_machine_has_slept_the_line_stamps_nothing(client, on_line, monkeypatch):
    call_until_lent(client)
    monkeypatch.setattr(line, "clock_gettime_ns", lambda clock: time.clock_gettime_ns(clock) + 3_601 * 10**9)
    on_line.clear()
    assert client.call(KeyValueStore.increment, b"woken") == 1
    assert on_line == [None]


@pytest.mark.thorough
def test_threads_that_call_at_once_share_no_session(client, on_line):
    store = client.service(KeyValueStore)

    def work(number):
        for _ in range(300):
            store.increment(b"n")
            if number == 0:
                call_until_lent(client)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert store.increment(b"n") == 901


class Stop(Exception):
    """Of a signal's handler."""


@pytest.fixture
def alarm():
    """Calls a handler every 10 ms; `alarm(None)` ends that. SIGALRM is not used, since it limits the time of a test."""
    ends, former = threading.Event(), signal.getsignal(signal.SIGUSR1)

    def ring():
        while not ends.wait(0.0107):
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    def set_handler(handler):
        signal.signal(signal.SIGUSR1, handler or (lambda *_: None))

    set_handler(None)
    thread = threading.Thread(target=ring)
    thread.start()
    yield set_handler
    ends.set()
    thread.join()
    signal.signal(signal.SIGUSR1, former)


@pytest.mark.parametrize("is_lent", [False, True])
def test_a_handler_that_raises_after_any_step_of_a_call_harms_no_other(client, is_lent):
    """Python runs handlers when a function begins, and when one of C returns. Once, a lock stayed taken that the client's thread needs."""
    store, last_step = client.service(KeyValueStore), 0

    def step(frame, event, argument):
        nonlocal left
        left -= event in ("call", "c_return")
        if left < 0:
            raise Stop

    while True:
        if is_lent:
            call_until_lent(client)
        left, last_step = last_step, last_step + 1
        try:
            sys.setprofile(step)
            store.increment(b"n")
            sys.setprofile(None)
        except Stop:
            client.start(KeyValueStore.get, b"n").result(60)
        else:
            break
    assert last_step > 10
    assert 1 <= int(store.get(b"n")) <= last_step


def test_a_handler_that_raises_after_any_step_of_a_wait_for_a_future_harms_no_call(client):
    """It may leave the future's lock taken. The client's thread goes on, and ends the future when its lock is free."""
    calls = 0

    def step(frame, event, argument):
        nonlocal left
        left -= event in ("call", "c_return")
        if left < 0:
            raise Stop

    is_through = False
    while not is_through:
        left, calls, may_go_on = calls, calls + 1, threading.Event()
        client._loop.call_soon_threadsafe(may_go_on.wait, 60)
        future = client.start(KeyValueStore.increment, b"n")
        try:
            sys.setprofile(step)
            future.result(0)
        except (Stop, RuntimeError, TimeoutError):  # RuntimeError: the future releases a lock that it does not have
            sys.setprofile(None)
            is_through = left > 0
        may_go_on.set()
        client.start(KeyValueStore.increment, b"other").result(60)
        assert future.result(60) == calls
    assert calls > 5


@pytest.mark.thorough
def test_a_handler_that_raises_ends_a_call_and_harms_no_other(client, alarm):
    store, done, stops, is_calling = client.service(KeyValueStore), 0, [0], False

    def stop(*_):
        nonlocal is_calling
        if is_calling and done >= stops[-1] + 3:  # however long calls take, some end
            is_calling = False
            stops.append(done)
            raise Stop

    call_until_lent(client)
    alarm(stop)
    while done < 400 or len(stops) < 5:
        try:
            is_calling = True
            store.increment(b"n")
            done += 1
            is_calling = False
        except Stop:
            pass
    assert done <= int(store.get(b"n")) < done + len(stops)


@pytest.mark.thorough
def test_a_handler_may_call_while_its_thread_is_in_a_call(client, alarm):
    store, done, calls = client.service(KeyValueStore), 0, [0]

    def call(*_):
        if done >= calls[-1] + 3:
            calls.append(done)
            store.increment(b"n")

    call_until_lent(client)
    alarm(call)
    while done < 400 or len(calls) < 5:
        store.increment(b"n")
        done += 1
    alarm(None)
    assert int(store.get(b"n")) == done + len(calls) - 1


def unanswered(monkeypatch, count):
    """So many questions on the line get no answer in time, though they are sent."""
    ask = line.Line._wait

    def answer_to(self, *question):
        nonlocal count
        answer = ask(self, *question)
        count -= 1
        return None if count >= 0 else answer

    monkeypatch.setattr(line.Line, "_wait", answer_to)


def test_a_request_that_does_not_complete_stays_the_same(client, on_line, monkeypatch):
    """The node waits on for it, with the answers that have come, and sends no copy."""
    monkeypatch.setattr(line, "WAIT_US", 1_000_000)
    store = client.service(KeyValueStore)
    for count in range(1, 21):  # on a busy machine, the node's own time for the request can run out too
        call_until_lent(client)
        on_line.clear()
        copies = client._host.node.retransmissions
        with monkeypatch.context() as patch:
            unanswered(patch, 1)
            assert store.increment(b"n") == count
        if ([type(outcome) for outcome in on_line], client._host.node.retransmissions) == ([line.Unfinished], copies):
            break
    else:
        pytest.fail("each time, a copy was sent, or the call was not on the line")
    call_until_lent(client, b"n")
    assert store.increment(b"n") == store.increment(b"n", 0)


def test_close_during_a_call_says_that_it_may_have_happened(client, monkeypatch):
    call_until_lent(client)
    ended, store, asked = [], client.service(KeyValueStore), threading.Event()

    def never(self, *question):
        asked.set()
        client._thread.join()

    monkeypatch.setattr(line.Line, "_wait", never)

    def call():
        try:
            store.increment(b"n")
        except OutcomeUnknown as error:
            ended.append(str(error))

    thread = threading.Thread(target=call)
    thread.start()
    assert asked.wait(60)
    client.close()
    thread.join()
    assert ended == ["outstanding when the cluster could not be used any more (it was closed); the operation may have happened"]
    with pytest.raises(ClusterClosed, match="it was closed"):
        store.get(b"n")


def test_a_session_that_comes_back_after_close_harms_nothing(client):
    """Its call had it until then."""
    call_until_lent(client)
    lender, line_ = client._lender, client._lender.line
    assert line_._take()
    client.close()
    line_._put_back()
    lender._take_back(line_)
    assert lender.line is None


@pytest.mark.thorough
def test_two_clusters_are_on_their_lines_at_once(processes):
    configs = [local_config(3, protocol="adaptive") for _ in range(2)]
    for config in configs:
        processes(config)
    with stretto.connect(configs[0]) as one, stretto.connect(configs[1]) as other:
        totals = {}

        def work(cluster):
            call_until_lent(cluster)
            for _ in range(500):
                totals[cluster] = cluster.call(KeyValueStore.increment, b"n")

        threads = [threading.Thread(target=work, args=(cluster,)) for cluster in (one, other)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert list(totals.values()) == [500, 500]


def test_a_child_does_not_use_the_line_of_its_parent(client):
    call_until_lent(client)
    store = client.service(KeyValueStore)
    child = os.fork()
    if child == 0:
        status = 1
        try:
            with pytest.raises(ClusterClosed, match="opened before fork"):
                store.increment(b"n")
            status = 0
        finally:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0
    assert store.increment(b"n") == 1


@pytest.mark.thorough
def test_no_session_is_lent_while_a_replica_is_dead(processes, monkeypatch):
    """Each call would wait for it in vain."""
    monkeypatch.setattr(line, "WAIT_US", 1_000)
    config = local_config(3, protocol="adaptive")
    cluster = processes(config)
    with stretto.connect(config) as client:
        call_until_lent(client)
        os.kill(cluster.children[2].pid, signal.SIGKILL)
        cluster.children[2].join()
        store = client.service(KeyValueStore)
        for number in range(1, 101):
            assert store.increment(b"n") == number
        assert client._lender.line is None
        cluster.children[2] = cluster.start(2, bootstrap=False)
        wait_for(lambda: cluster.wait_for(2)["in_service"], "the replica is back")
        call_until_lent(client)
        assert store.increment(b"n") == 101


@pytest.mark.thorough
def test_members_that_are_replaced_or_get_other_keys_lose_no_call(processes, monkeypatch, tmp_path):
    """A member that starts anew knows nobody, and asks; with other keys, nobody hears anybody until all have read them."""
    monkeypatch.setattr(line, "WAIT_US", 5_000)
    config = with_keys(local_config(3, protocol="adaptive", multicast=True), tmp_path)
    cluster = processes(config)
    with stretto.connect(config) as client:
        store, total = client.service(KeyValueStore), 0

        def call(times):
            nonlocal total
            for _ in range(times):
                total += 1
                assert store.increment(b"n") == total

        call(50)
        call_until_lent(client)
        os.kill(cluster.children[1].pid, signal.SIGKILL)
        cluster.children[1].join()
        cluster.children[1] = cluster.start(1, bootstrap=False)
        call(50)
        wait_for(lambda: cluster.wait_for(1)["in_service"], "the replica is back")
        call_until_lent(client)
        call(50)
        ring, _ = rotated(read_ring(tmp_path / "ring"))
        write_keys(tmp_path / "ring", ring)
        former = client._host.host.sealing.keys
        while client._host.host.sealing.keys == former:
            call(20)
        call_until_lent(client)
        call(50)


CALLS = 300

CALLER = f"""
CALLS = {CALLS}
import sys, time, stretto
from stretto.apps.kv import KeyValueStore
from stretto.client import line
line._LONGEST_CALL_NS, line.WAIT_US, line._LOAN_S = 1 << 60, 1_000_000, 3_600
with stretto.connect(sys.argv[1]) as cluster:
    store = cluster.service(KeyValueStore)
    while cluster._lender.line is None:
        store.put(b"k", b"v")
    print("lent", flush=True)
    sys.stdin.readline()
    is_lent = True
    for _ in range(CALLS):
        is_lent &= cluster._lender.line is not None
        store.put(b"k", b"v")
    print("on the line" if is_lent else "not all", flush=True)
    sys.stdin.readline()
"""


@contextmanager
def traced(pid, *options):
    tracer = subprocess.Popen(["strace", *options, "-p", str(pid)], stderr=subprocess.PIPE, text=True)
    try:
        said = tracer.stderr.readline()
        if "attached" not in said:
            pytest.skip(said)
        yield
    finally:
        tracer.send_signal(signal.SIGINT)
        try:
            tracer.communicate(timeout=60)
        finally:
            tracer.kill()


@pytest.mark.thorough
@pytest.mark.own_python
def test_a_call_takes_six_system_calls(processes, start_python, tmp_path):
    """One sends, three receive, and two ask which process this is. Their number does not depend on the machine."""
    if shutil.which("strace") is None or Exchange is PlainExchange:
        pytest.skip("strace is not installed, or the C extension is not built")
    config = local_config(3, protocol="adaptive", multicast=True, timeouts=CALM)
    processes(config)
    (tmp_path / "cluster.toml").write_text(config.to_toml())
    counts = tmp_path / "counts"
    for _ in range(20):  # a busy machine may end a loan
        caller = start_python("-c", CALLER, str(tmp_path / "cluster.toml"), stdin=subprocess.PIPE)
        assert caller.stdout.readline() == "lent\n", caller.stderr.read()
        with traced(caller.pid, "-f", "-c", "-o", counts):
            caller.stdin.write("\n")
            caller.stdin.flush()
            is_lent = caller.stdout.readline() == "on the line\n"
        caller.communicate("\n", timeout=60)
        if is_lent:
            break
    else:
        pytest.skip("the machine is too busy for a loan to last")
    total = counts.read_text().splitlines()[-1].split()[3]
    assert int(total) <= 6 * CALLS + 50, counts.read_text()


@pytest.mark.own_python
@pytest.mark.parametrize("has_keys", [False, True])
@pytest.mark.thorough
def test_a_replica_takes_three_system_calls_for_a_call(processes, monkeypatch, tmp_path, has_keys):
    """It waits, receives and sends. Timers and peers come between some requests; a fourth call would come between all."""
    if shutil.which("strace") is None or not BATCHED:
        pytest.skip("strace is not installed, or the C extension is not built")
    monkeypatch.setattr(line, "WAIT_US", 1_000_000)
    config = local_config(3, protocol="adaptive", multicast=True, timeouts=CALM)
    config = with_keys(config, tmp_path) if has_keys else config
    replica = processes(config).children[1]
    with stretto.connect(config) as cluster:
        for _ in range(20):  # a traced replica on a busy machine falls behind, and then finds several datagrams each time
            call_until_lent(cluster)
            with traced(replica.pid, "-o", tmp_path / "calls"):
                for _ in range(100):
                    cluster.call(KeyValueStore.put, b"k", b"v")
            names = " ".join(text.partition("(")[0] for text in (tmp_path / "calls").read_text().splitlines())
            if names.replace("epoll_pwait", "epoll_wait").count("sendmmsg epoll_wait recvmmsg sendmmsg") >= 5:
                return
    pytest.fail(f"hardly a call took only three system calls: {names}")


def test_no_session_is_lent_with_the_keys_of_sequencers(monkeypatch):
    """The line would refuse them, after it had taken the socket from the node."""
    monkeypatch.setattr("stretto.client.line.CAN_SEAL", True)
    client = Mock(node=Mock(spec=SessionClient, n=3))
    client.host.endpoints = dict.fromkeys(range(4), 1)
    client.host.sealing.seals.for_line.return_value = (Mock(), (Mock(),) * 4)
    Lender(client, ())._lend()
    client.node.lend.assert_not_called()
