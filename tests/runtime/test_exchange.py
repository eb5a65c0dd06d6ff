"""A question and its equal answers, in C and in Python: members that answer badly, strangers, signals, and every bad datagram."""

from __future__ import annotations

import os
import random
import select
import signal
import socket
import struct
import threading
from contextlib import ExitStack

import pytest
from test_bad_datagrams import Hostile

from hosting import local_config
from stretto.runtime import exchange
from stretto.runtime.addresses import endpoint_to_int

FORMS = [exchange.PlainExchange, *({exchange.Exchange} - {exchange.PlainExchange})]
CLUSTER = b"St\2\0cluster!"
PATIENT_US = 60_000_000
MARK = b"session" + b"\7"
SHARED = len(b"session")
KINDS = ("good",) * 12 + (
    *("silent", "other cluster", "as another", "from elsewhere", "differs", "earlier", "cut short", "empty", "junk", "long"),
    *("twice", "unknown member"),
)


def frame(sender, body):
    return CLUSTER + struct.pack(">Q", sender) + body


@pytest.fixture
def sockets():
    """Of the client, of three members, and of a stranger."""
    with ExitStack() as opened:
        made = [opened.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) for _ in range(5)]
        for sock in made:
            sock.bind(("127.0.0.1", 0))
        yield made


def place(sock):
    return endpoint_to_int(sock.getsockname())


def exchange_between(form, sockets, wait_us):
    members = [place(sock) for sock in sockets[1:4]]
    return form(sockets[0], members, members, 1_000, wait_us)


@pytest.mark.parametrize("form", FORMS)
def test_a_result_is_what_enough_members_have_said(form, sockets):
    """What else comes is kept, and no member is taken for another."""
    rng = random.Random(int(os.environ.get("STRETTO_SEED", "7")))
    asked = exchange_between(form, sockets, 1_000)
    seen = set()
    for _ in range(400):
        good, others = {}, 0
        kinds = [rng.choice(KINDS) for _ in range(3)]
        said = []
        for member, kind in enumerate(kinds):
            body = b"before " + MARK + b" after"
            data, source = frame(member, body), sockets[1 + member]
            if kind == "other cluster":
                data = b"x" + data[1:]
            elif kind in ("as another", "unknown member"):
                data = frame((member + 1) % 3 if kind == "as another" else 1 << 63, body)
            elif kind == "from elsewhere":
                source = sockets[4]
            elif kind == "differs":
                data += bytes((member,))
            elif kind == "earlier":
                data = frame(member, body.replace(MARK, b"session\6"))
            elif kind == "cut short":
                data = data[: rng.randrange(20)]
            elif kind in ("empty", "junk"):
                data = b"" if kind == "empty" else rng.randbytes(rng.randrange(1, 100))
            elif kind == "long":
                data += bytes((member,)) * 5_000
            if kind in ("good", "twice"):
                good[member] = data
            said += [(source, data)] * ((kind != "silent") + (kind == "twice"))
            others += kind not in ("good", "twice", "silent", "earlier")
        rng.shuffle(said)
        for source, data in said:
            source.sendto(data, sockets[0].getsockname())
        kept = []
        answer = asked.ask(frame(9, b"?"), MARK, SHARED, 2, 0b001, kept, [])
        is_answered = 0 in good and len(good) >= 2
        if answer is not None:
            data, voters = answer
            assert is_answered
            assert data in good.values()
            assert voters & 1
            assert voters.bit_count() >= 2
            assert {member for member in range(3) if voters >> member & 1} <= good.keys()
        else:
            assert not is_answered or {"differs", "long"} & set(kinds), kinds
        assert {endpoint for endpoint, _ in asked.answers()} <= {place(sock) for sock in sockets[1:4]}
        assert len(kept) <= others
        seen.add(answer is None)
        sockets[0].setblocking(False)
        for sock in sockets[:4]:
            while True:  # what came after the end, and the question itself
                try:
                    sock.recv(1, socket.MSG_DONTWAIT)
                except BlockingIOError:
                    break
    assert seen == {False, True}


@pytest.mark.parametrize("form", FORMS)
def test_a_question_is_sent_to_all_and_ends_after_too_many_datagrams_of_others(form, sockets):
    asked = exchange_between(form, sockets, PATIENT_US)
    for number in range(40):
        sockets[4].sendto(b"%d" % number, sockets[0].getsockname())
    kept = []
    assert asked.ask(frame(9, b"?"), MARK, SHARED, 3, 0, kept, []) is None
    assert kept == [(place(sockets[4]), b"%d" % number) for number in range(32)]
    assert [sock.recv(100) for sock in sockets[1:4]] == [frame(9, b"?")] * 3


@pytest.mark.parametrize("form", FORMS)
def test_answers_are_collected_without_a_wait(form, sockets):
    asked = exchange_between(form, sockets, PATIENT_US)

    def collect_after(member):
        sockets[1 + member].sendto(frame(member, MARK), sockets[0].getsockname())
        assert select.select([sockets[0]], [], [], 60)[0]
        return asked.collect(frame(9, b"?"), MARK, SHARED, 2, 0, [], [])

    for _ in range(2):  # the votes for one question do not count for the next
        asked.send(frame(9, b"?"))
        assert [sock.recv(100) for sock in sockets[1:4]] == [frame(9, b"?")] * 3
        assert asked.collect(frame(9, b"?"), MARK, SHARED, 2, 0, [], []) is False
        assert [collect_after(member) for member in (1, 1, 0, 2)] == [False, False, (frame(1, MARK), 0b011), (frame(1, MARK), 0b111)]


@pytest.mark.parametrize("form", FORMS)
def test_a_closed_socket_is_not_confused_with_the_next_file(form, sockets):
    """Its descriptor is a copy: another thread may close the client, and open a file that gets the same number."""
    asked = exchange_between(form, sockets, PATIENT_US)
    here, former = sockets[0].getsockname(), sockets[0].fileno()
    sockets[0].close()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        assert other.fileno() == former
        for member, sock in enumerate(sockets[1:4]):
            sock.sendto(frame(member, MARK), here)
        assert asked.ask(frame(9, b"?"), MARK, SHARED, 3, 0, [], []) == (frame(0, MARK), 0b111)


@pytest.mark.parametrize("form", FORMS)
def test_a_handler_runs_during_the_wait_and_may_end_it(form, sockets):
    asked = exchange_between(form, sockets, PATIENT_US)

    def answer(*_):
        for member, sock in enumerate(sockets[1:4]):
            sock.sendto(frame(member, MARK), sockets[0].getsockname())

    def fail(*_):
        raise KeyError("the handler")

    former = signal.signal(signal.SIGUSR1, answer)
    try:
        main = threading.main_thread().ident
        threading.Timer(0.05, signal.pthread_kill, (main, signal.SIGUSR1)).start()
        assert asked.ask(frame(9, b"?"), MARK, SHARED, 3, 0, [], []) == (frame(0, MARK), 0b111)
        signal.signal(signal.SIGUSR1, fail)
        threading.Timer(0.05, signal.pthread_kill, (main, signal.SIGUSR1)).start()
        with pytest.raises(KeyError, match="the handler"):
            asked.ask(frame(9, b"?"), b"no answer", 1, 3, 0, [], [])
    finally:
        signal.signal(signal.SIGUSR1, former)


@pytest.mark.thorough
@pytest.mark.parametrize("form", FORMS)
def test_bad_datagrams_are_kept_for_the_node(form, sockets):
    config = local_config(3)
    hostile = Hostile(config, place(sockets[4]), random.Random(int(os.environ.get("STRETTO_SEED", "3"))))
    asked = form(sockets[0], [place(sockets[1])], [place(sock) for sock in sockets[1:4]], 65_536, 1_000)
    question = hostile.framing[hostile.own].pack([hostile.request()])[0][0]
    for _ in range(300):
        said = [(source, hostile.datagram()) for source in hostile.rng.choices(sockets[1:], k=4)]
        for source, data in said:
            source.sendto(data, sockets[0].getsockname())
        kept = []
        assert asked.ask(question, b"no such mark", 1, 3, 0, kept, []) is None
        assert {(place(source), data) for source, data in said} >= set(kept)


def test_wrong_use_is_refused(sockets):
    if exchange.Exchange is exchange.PlainExchange:
        pytest.skip("the C extension is not built")
    here = place(sockets[1])
    for wrong in (
        ([], [here], 100, 1),
        ([here], [here] * 65, 100, 1),
        ([here], [here], 10, 1),
        ([here], [here], 100, 0),
        ([-1], [here], 100, 1),
    ):
        with pytest.raises((ValueError, OverflowError)):
            exchange.Exchange(sockets[0], *wrong)
    asked = exchange.Exchange(sockets[0], [here], [here], 100, 1)
    for question in ((b"short", b"mark", 1, 1), (bytes(20), b"", 1, 1), (bytes(20), b"mark", 5, 1), (bytes(20), b"mark", 1, 2)):
        with pytest.raises(ValueError, match=r"without header|more members wanted"):
            asked.ask(*question, 0, [], [])
    for question in (
        (),
        ("text", b"mark", 1, 1, 0, [], []),
        (bytes(20), b"mark", None, 1, 0, [], []),
        (bytes(20), b"mark", 1, 1, 0, (), []),
    ):
        with pytest.raises(TypeError):
            asked.collect(*question)
    with pytest.raises(RuntimeError, match="once"):
        asked.__init__(sockets[0], [here], [here], 100, 1)
