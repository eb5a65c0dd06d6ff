"""During a slow sync, a host lets some input join the burst, and holds the rest."""

import errno
import os
import select
import signal
import sys
import threading
import time
from contextlib import closing

import pytest

from stretto.core.protocol import ProtocolDefinition
from stretto.protocols.unreplicated import UNREPLICATED
from stretto.runtime.datadir.disk import Disk
from stretto.runtime.host import bursts, sync_thread
from stretto.runtime.host.sync_thread import SyncThread
from support.hosting import Note, local_config

DEFINITION = ProtocolDefinition("notes", (Note,), (Note,), UNREPLICATED.replica, UNREPLICATED.client)
CONFIG = local_config(1)
WRITE, HELD, SETTLED, UNSETTLED, LAST = range(1, 6)

compiled = pytest.mark.skipif(sync_thread.serve is None, reason="the C extension is not built")


class SlowReplica:
    """A node that echoes each note, and persists `WRITE`. The notes `during` come in its first sync, which lasts until `may_end`.

    `seen`: each note that the node got, with whether a sync ran, and how many messages had left before.
    """

    def __init__(self, hosting, disk, monkeypatch, during, error=0):
        self.node, self.client, self.seen, self.failures = hosting.replica(0, disk), hosting.client(), [], []
        self.may_end, self._during, self._error = threading.Event(), during, error
        monkeypatch.setattr(Note, "settled", property(lambda note: note.number == SETTLED), raising=False)
        monkeypatch.setattr(sync_thread, "serve", self._serve)
        disk.files.recent_syncs.median_ns = 2_000_000
        self.node.reaction, self.node.joins_sync = self.react, lambda note: note.number >= SETTLED
        self.node.expects_joining = True
        self.node.port.bursts._on_failed = self.failures.append
        self.client.port.send(0, Note(WRITE))

    def _serve(self, begin, ended, job):
        while os.eventfd_read(begin) and job[0] >= 0:
            for number in self._during:
                sent = self.node.port.wire.messages_sent
                self.client.port.wire.send_now({0: [Note(number)]})
                deadline = time.monotonic() + 60
                while number == SETTLED and self.node.port.wire.messages_sent == sent and time.monotonic() < deadline:
                    time.sleep(0.001)
            self.may_end.wait(60)
            job[1], job[0] = self._error, -1
            os.eventfd_write(ended, 1)

    def react(self, source, note):
        port = self.node.port
        self.seen.append((note.number, port.bursts.syncs, port.wire.messages_sent))
        if note.number == WRITE:
            port.persist(note)
        port.send(source, note)
        if note.number == LAST:
            self.may_end.set()


@pytest.fixture
def disk(tmp_path):
    with closing(Disk(tmp_path / "data", DEFINITION, CONFIG, 0)) as disk:
        yield disk


def test_only_joining_input_and_settled_output_pass_a_slow_sync(play, disk, monkeypatch):
    async def scenario(hosting):
        replica = SlowReplica(hosting, disk, monkeypatch, (HELD, UNSETTLED, SETTLED, LAST))
        await hosting.until(lambda: len(replica.client.got) == 5)
        assert replica.seen == [(WRITE, False, 0), (UNSETTLED, True, 0), (SETTLED, True, 0), (LAST, True, 1), (HELD, False, 4)]
        assert replica.client.numbers() == [SETTLED, WRITE, UNSETTLED, LAST, HELD]

    play(CONFIG, scenario)


def test_the_watchdog_sees_no_progress_during_a_sync(play, disk, monkeypatch):
    """Otherwise queries would hide a disk that hangs."""

    async def scenario(hosting):
        replica, marks = SlowReplica(hosting, disk, monkeypatch, (SETTLED, LAST)), []
        replica.node.reaction = lambda *got: (marks.append(replica.node.port.bursts.progress()), replica.react(*got))
        await hosting.until(lambda: len(replica.client.got) == 3)
        assert marks[0] is not None
        assert marks == marks[:1] * 3

    play(CONFIG, scenario)


def test_input_during_one_sync_is_limited(play, disk, monkeypatch):
    monkeypatch.setattr(bursts, "MAX_INPUT_DURING_SYNC", 1)

    async def scenario(hosting):
        replica = SlowReplica(hosting, disk, monkeypatch, (SETTLED, LAST))
        replica.may_end.set()
        await hosting.until(lambda: len(replica.client.got) == 3)
        assert replica.seen == [(WRITE, False, 0), (SETTLED, True, 0), (LAST, False, 2)]

    play(CONFIG, scenario)


def test_a_node_that_persists_during_a_sync_is_stopped(play, disk, monkeypatch):
    async def scenario(hosting):
        replica = SlowReplica(hosting, disk, monkeypatch, (LAST,))
        replica.node.reaction = lambda source, note: (replica.node.port.persist(note), replica.react(source, note))
        await hosting.until(lambda: replica.failures or replica.client.got)
        assert ([type(failure) for failure in replica.failures], replica.node.port.wire.messages_sent) == ([AssertionError], 0)

    play(CONFIG, scenario)


def test_no_reply_leaves_after_the_threads_sync_has_failed(play, disk, monkeypatch):
    async def scenario(hosting):
        replica = SlowReplica(hosting, disk, monkeypatch, (HELD, LAST), errno.EIO)
        await hosting.until(lambda: replica.failures)
        assert str(replica.failures[0]).endswith("cannot be synced: Input/output error")
        assert (replica.node.numbers(), replica.node.port.wire.messages_sent) == ([WRITE, LAST], 0)

    play(CONFIG, scenario)


@pytest.mark.parametrize("lacking", ["extension", "thread"])
def test_without_the_thread_the_loop_syncs_itself(play, disk, monkeypatch, lacking):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    async def scenario(hosting):
        replica, written = SlowReplica(hosting, disk, monkeypatch, ()), disk.written
        with monkeypatch.context() as patch:
            patch.setattr(*((sync_thread, "serve", None) if lacking == "extension" else (threading.Thread, "start", refuse)))
            await hosting.until(lambda: replica.client.got)
        assert disk.written > written

    play(CONFIG, scenario)


def test_a_large_write_shares_the_next_sync_with_the_small_ones_that_came_during_the_last(play, disk, monkeypatch):
    """Without joining input, the loop syncs itself."""

    async def scenario(hosting):
        node, client, written = hosting.replica(0, disk), hosting.client(), []
        client.port.send(0, Note(0, bytes(2_000)))  # opens the stream
        await hosting.until(lambda: node.got)

        def slow_sync(descriptor):
            written.append(sorted(node.numbers()[1:]))
            if len(written) == 1:
                client.port.wire.send_now({0: [Note(2), Note(3, bytes(2_000))]})
                [stream] = node.port.transport.streams.incoming
                for sock in (node.port.wire.socket, stream.transport.get_extra_info("socket")):
                    assert select.select([sock], [], [], 60)[0]

        monkeypatch.setattr(os, "fdatasync", slow_sync)
        disk.files.recent_syncs.median_ns = 2_000_000
        node.reaction = lambda source, note: (node.port.persist(note), node.port.send(source, Note(note.number)))
        client.port.send(0, Note(1))
        await hosting.until(lambda: len(client.got) == 3)
        assert (written, node.port.bursts._sync_thread) == ([[1], [1, 2, 3]], None)

    play(CONFIG, scenario)


@compiled
def test_the_thread_syncs_while_the_loop_keeps_the_gil(tmp_path):
    interval = sys.getswitchinterval()
    with closing(SyncThread()) as thread, (tmp_path / "file").open("wb") as file:
        thread.begin(file.fileno())
        thread.end()
        sys.setswitchinterval(600)
        try:
            thread.begin(file.fileno())
            deadline = time.monotonic() + 60
            while thread.is_syncing:
                assert time.monotonic() < deadline
        finally:
            sys.setswitchinterval(interval)
        assert thread.end() > 0


def test_a_signal_does_not_end_the_wait_for_the_thread(monkeypatch):
    """The watchdog raises SIGALRM when a disk hangs for a second."""
    main, signals = threading.get_ident(), []

    def serve(begin, ended, job):
        while os.eventfd_read(begin) and job[0] >= 0:
            while len(signals) < 20:
                signal.pthread_kill(main, signal.SIGUSR1)
                time.sleep(0.001)
            job[2], job[0] = 7, -1
            os.eventfd_write(ended, 1)

    monkeypatch.setattr(sync_thread, "serve", serve)
    previous = signal.signal(signal.SIGUSR1, lambda *_: signals.append(None))
    try:
        with closing(SyncThread()) as thread:
            thread.begin(0)
            assert thread.end() == 7
    finally:
        signal.signal(signal.SIGUSR1, previous)


@compiled
def test_the_thread_reports_the_error_of_a_sync_and_ends_when_closed():
    threads = threading.active_count()
    with closing(SyncThread()) as thread:
        thread.begin(thread.ended)
        with pytest.raises(OSError, match="Invalid argument"):
            thread.end()
    assert threading.active_count() <= threads
    with pytest.raises(ValueError, match="a job is"):
        sync_thread.serve(0, 0, bytearray(3))
