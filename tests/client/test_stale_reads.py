"""Stale reads from an observer: results respect the requested age bound, and report their age."""

import asyncio
import errno
import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import pytest

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.batteries import Counters, Records
from stretto.catalog import protocol
from stretto.client.observers import Observers
from stretto.core.config import ClusterConfig, Timeouts
from stretto.core.errors import ClusterClosed, ClusterUnavailable
from stretto.core.membership import cluster_tag_of
from stretto.replication.clients.stale_reader import OnStaleReply
from stretto.replication.messages import StaleReply
from stretto.runtime.admin.discovery import present_members
from support.forks import outcome
from support.hosting import local_config
from support.machines import Machines
from support.waiting import wait_for


def start_observer(machines: Machines, number: int) -> None:
    """Start an observer, and wait until it knows how old its state is."""
    address = machines.places[number]
    machines.start(address)
    wait_for(lambda: machines.metrics(address).get("in_service"), "the observer has no state")


@pytest.fixture(params=[pytest.param(("memory", False), marks=pytest.mark.thorough), ("disk", True)])
def machines(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Machines]:
    """Three members, an observer, and two spare machines."""
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[1]))
    with Machines(tmp_path, 6) as made:
        made.configure(3, "support.combined_services:Everything", *request.param)
        made.begin(made.places[:3])
        start_observer(made, 3)
        yield made


@pytest.mark.release
@pytest.mark.thorough
def test_observer_serves_reads_through_cluster_changes_and_failures(machines: Machines) -> None:
    with stretto.connect(machines.file) as cluster:

        def count_to(number: int) -> None:
            assert cluster.call(Counters.add_to_counter, "calls", 1) == number
            late = cluster.stale(max_age_s=0).call(Counters.read_counter, "calls")
            assert late.value == number
            assert 0 <= late.age_s < 5

        for number in range(1, 10):
            count_to(number)
        with pytest.raises(stretto.NotPermitted):
            cluster.stale().call(Counters.add_to_counter, "calls", 1)
        assert cluster.stale(max_age_s=60).call(Counters.read_counter, "calls").value == 9
        with cluster.subscribe(observer=machines.places[3]) as events:
            for key in "abc":
                cluster.call(Records.write_record, key, b"")
            topics = [next(events).topic for _ in "abc"]
        assert [topic[-1] for topic in topics] == [*"abc"]
        machines.end(machines.places[0])
        count_to(10)
        machines.run("backup", "make", "saved", "--from", machines.places[3])
        assert "position" in machines.run("backup", "verify", "saved")
        start_observer(machines, 4)
        status, output, _ = outcome(("status", "--json"), machines.folder)
        assert status == 1
        observers = json.loads(output)["observers"]
        assert {observer["address"]: observer["role"] for observer in observers} == dict.fromkeys(machines.places[3:5], "observer")
        machines.run("member", "replace", machines.places[0], machines.places[3])  # what was an observer is a member now
        count_to(11)
        start_observer(machines, 5)
        machines.end(machines.places[4])
        count_to(12)


@pytest.mark.thorough
def test_stale_read_matches_the_clients_cluster_tag(machines):
    with stretto.connect(machines.file) as cluster:
        cluster.call(Counters.add_to_counter, "calls", 1)
        assert cluster.stale(max_age_s=0).call(Counters.read_counter, "calls").value == 1
        cluster_id = cluster.life
        for number in range(4):
            machines.end(machines.places[number])
            shutil.rmtree(machines.data(machines.places[number]))
        machines.begin(machines.places[:3])
        start_observer(machines, 3)
        with pytest.raises(stretto.ClusterReset):
            cluster.stale().call(Counters.read_counter, "calls")
        assert cluster.life != cluster_id
        assert cluster.stale().call(Counters.read_counter, "calls").value == 0


NO_MEMBERS = ClusterConfig(())
"""The configuration of a fake client, with the default limits."""


class TwoClusters:
    """A client of the cluster `PRESENT`, and a fake observer and host whose replies carry these cluster IDs in turn."""

    PRESENT, PREVIOUS = b"\1" * 16, b"\2" * 16
    cluster_tag, timeout_ns = cluster_tag_of(PRESENT), 60 * 10**9
    config = NO_MEMBERS

    def __init__(self, *cluster_ids):
        self.cluster_ids, self.calls = list(cluster_ids), []
        self.observers = Observers(asyncio.get_running_loop(), protocol("adaptive"), self, list)
        self.observers._find = self.find

    async def find(self):
        return ("127.0.0.1", 1), self, self

    def read(self, operation, max_age_ns, timeout_ns, on_end):
        on_end(StaleReply(1, 1, 0, b"", self.cluster_ids.pop(0)))

    def call(self, operation, done, timeout_ns, reads):
        self.calls.append(done)


@pytest.mark.parametrize("is_closed", [False, True])
def test_observer_of_a_previous_cluster_is_ignored(is_closed):
    async def run():
        both = TwoClusters(TwoClusters.PREVIOUS, TwoClusters.PRESENT)
        read = asyncio.create_task(both.observers.read(b"", 60))
        await asyncio.sleep(0)
        [done] = both.calls
        if is_closed:
            both.observers.close()
            with pytest.raises(ClusterClosed):
                await read
        else:
            done(b"")
            assert (await read).cluster_id == TwoClusters.PRESENT

    asyncio.run(run())


@pytest.mark.thorough
def test_stale_reads_in_asyncio(machines: Machines) -> None:
    async def run() -> None:
        async with stretto.connect_async(machines.file) as cluster:
            for number in range(1, 10):
                await cluster.call(Counters.add_to_counter, "calls", 1)
                late = cluster.stale(max_age_s=0)
                answers = await asyncio.gather(*(late.call(Counters.read_counter, "calls") for _ in range(100)))
                assert {answer.value for answer in answers} == {number}

    asyncio.run(run())


def test_an_observer_that_is_slow_is_given_more_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """A fixed timeout would fail every read from an observer that is busy for more than a second at a time."""

    class Slow:
        """An observer that takes 2 seconds for each reply, and its host."""

        asked = 0

        def read(self, operation: bytes, max_age_ns: int, timeout_ns: int, on_end: OnStaleReply) -> None:
            self.asked += 1
            on_end(StaleReply(1, 1, 0, b"\xc0") if timeout_ns >= 2_000_000_000 else ClusterUnavailable("not in time"))

        def give_up(self) -> None:
            """Nothing waits."""

        def close(self) -> None:
            """It has no sockets."""

    async def run() -> None:
        observers, slow = Observers(asyncio.get_running_loop(), protocol("adaptive"), Mock(cluster_tag=0, config=NO_MEMBERS), list), Slow()

        async def find() -> Any:
            observers._asked = cast(Any, (("127.0.0.1", 1), slow, slow))
            return observers._asked

        monkeypatch.setattr(observers, "_find", find)
        assert (await observers.read(b"", 0, timeout_ns=60_000_000_000)).result == b"\xc0"
        assert slow.asked == 2

    asyncio.run(run())


def test_close_during_observer_lookup_leaks_no_socket() -> None:
    async def run() -> None:
        observers = Observers(asyncio.get_running_loop(), protocol("adaptive"), Mock(config=NO_MEMBERS), list)
        ours, theirs = socket.socketpair()

        def look_up() -> Any:
            observers.close()
            return ("127.0.0.1", 1), ours

        observers._look_up = look_up  # type: ignore[method-assign]
        with theirs, pytest.raises(ClusterClosed, match="connect again"):
            await observers.read(b"", 0, timeout_ns=60_000_000_000)
        assert ours.fileno() == -1

    asyncio.run(run())


@pytest.mark.thorough
def test_a_cluster_without_observers_says_so(machines: Machines) -> None:
    machines.end(machines.places[3])
    with stretto.connect(machines.file, request_timeout_ms=2_000) as cluster:
        wait_for(lambda: not present_members(machines.config)[1], "the members do not forget the observer")
        with pytest.raises(stretto.ClusterUnavailable, match="no observer"):
            cluster.stale().call(Counters.read_counter, "calls")
        with pytest.raises(ValueError, match="out of range"):
            cluster.stale(max_age_s=-1)


def test_stale_reads_respect_the_client_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """The configuration would let them wait for an hour."""
    looked = []

    def look_up(self: Observers) -> None:
        looked.append(self)
        if len(looked) > 2:
            raise ClusterClosed("it has waited for too long")
        raise ClusterUnavailable("no observer")

    monkeypatch.setattr(Observers, "_look_up", look_up)
    config = local_config(3, timeouts=Timeouts(request_timeout_ms=3_600_000))
    with stretto.connect(config, request_timeout_ms=50) as cluster, pytest.raises(ClusterUnavailable):
        cluster.stale().call(KeyValueStore.get, b"key")


@pytest.mark.processes
def test_stale_read_completes_in_a_thread_that_outlives_the_main_one() -> None:
    """Executors take no work any more then."""
    program = """if True:
        import threading, stretto
        from support.hosting import local_config
        from stretto.apps.kv import KeyValueStore

        def work():
            threading.main_thread().join()
            try:
                cluster.stale().call(KeyValueStore.get, b"key")
            except stretto.ClusterUnavailable:
                print("ended")

        cluster = stretto.connect(local_config(1), request_timeout_ms=50)
        threading.Thread(target=work).start()
    """
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    assert subprocess.check_output([sys.executable, "-c", program], env=environment, timeout=60) == b"ended\n"


def test_a_read_ends_if_the_system_refuses_its_sockets(monkeypatch):
    def refuse(_):
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr("stretto.client.observers.present_members", lambda *_: (None, [("127.0.0.1", 1)]))
    monkeypatch.setattr("stretto.client.observers.open_client_sockets", refuse)
    with stretto.connect(local_config(1)) as cluster, pytest.raises(OSError, match="open files"):
        cluster.stale().call(KeyValueStore.get, b"key")
