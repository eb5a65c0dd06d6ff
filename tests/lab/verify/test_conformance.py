"""The simulator's copy of the specification's rules accepts the steps that the rules allow, and no others."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from stretto.core.node import Standing
from stretto.lab.verify.conformance.replies import ReplyObserver
from stretto.lab.verify.conformance.rules import RULES
from stretto.lab.verify.conformance.views import ViewObserver
from stretto.lab.verify.history import Operation
from stretto.lab.verify.violation import Violation
from stretto.protocols.adaptive.messages import COMMITTED, MATCHED, SPECULATIVE, AdaptiveReply
from stretto.replication.messages import QueryReply

CALL = Operation(0, b"call", 0)
LEVELS = {"s": SPECULATIVE, "m": MATCHED, "c": COMMITTED}


def expecting(is_allowed, kind):
    return nullcontext() if is_allowed else pytest.raises(Violation, match=kind)


@pytest.mark.parametrize(
    ("replies", "completes"),
    {"ssss-": True, "sss--": False, "-ssss": False, "smm--": True, "-mmm-": True, "sms--": False, "----c": True}.items(),
)
def test_a_write_needs_a_quorum(replies, completes):
    """A letter is the level of one replica's reply. The first replica leads."""
    observer = ReplyObserver(RULES["adaptive"])
    for sender, level in enumerate(replies):
        if level in LEVELS:
            observer.received(9, 5, sender, AdaptiveReply(0, 1, b"log", 7, 1, (b"",), LEVELS[level], False))
    with expecting(completes, "result without a quorum"):
        observer.check_request(CALL, 7, 1)


@pytest.mark.parametrize(
    ("replies", "completes"), {"mss": True, "mm-": True, "-mm": True, "ms-": False, "-ms": False, "mv-": False, "ml-": False}.items()
)
def test_a_read_needs_a_quorum(replies, completes):
    """The replies v and l are matched, but of another view and another log."""
    observer = ReplyObserver(RULES["adaptive"])
    for sender, kind in enumerate(replies):
        if kind != "-":
            reply = QueryReply(3 if kind == "v" else 0, 1, 1, b"other" if kind == "l" else b"log", (b"",), matched=kind != "s")
            observer.received(9, 3, sender, reply)
    with expecting(completes, "result without a quorum"):
        observer.check_query(CALL)
    assert observer.reads_without_leader == (replies == "-mm")


def vote(log, *, matched=0, committed=0, view=0):
    return SimpleNamespace(last_normal_view=view, committed=committed, matched=max(matched, committed), entries=log[committed:])


@pytest.mark.parametrize(
    ("protocol", "votes", "kept"),
    [
        ("adaptive", [vote("ba"), vote("abc"), vote("abd")], "ab"),
        ("adaptive", [vote("ba", matched=1), vote("abc"), vote("abd")], "b"),
        ("adaptive", [vote("ab", matched=1, view=1), vote("cd", matched=2), vote("cd")], "a"),
        ("adaptive", [vote("ab", committed=1), vote("ab"), vote("")], "b"),
        ("adaptive", [vote("ab", committed=1), vote("cb"), vote("cb")], ""),
        ("speculative", [vote("ab", view=1), vote("cd"), vote("cd")], "ab"),
    ],
)
def test_entries_that_a_merge_must_keep(protocol, votes, kept):
    assert RULES[protocol].kept(votes, {1: "a"}) == list(kept)


def replica(log, *, matched=0, committed=0, view=0, incarnation=1, leads=False):
    hashes = SimpleNamespace(start=0, last=len(log), hash_at=lambda position: log[:position])
    state, standing = SimpleNamespace(log=hashes, committed=committed), Standing(incarnation, b"", view, leads, matched)
    return SimpleNamespace(view=view, state=state, standing=standing, merge=None)


@pytest.mark.parametrize(
    ("after", "is_allowed"),
    [
        pytest.param(replica("ab", matched=1), True, id="drops its own entry"),
        pytest.param(replica("a", matched=1), False, id="drops the leader's entry"),
        pytest.param(replica("abx"), False, id="forgets its match"),
        pytest.param(replica("y", matched=1, committed=1), True, id="state transfer"),
        pytest.param(replica("", incarnation=2), True, id="crash"),
        pytest.param(replica("", view=3), True, id="view change"),
    ],
)
def test_a_follower_keeps_the_prefix_that_it_shares_with_its_leader(after, is_allowed):
    observer = ViewObserver(RULES["adaptive"], [replica("abc", leads=True), replica("abx", matched=1)])
    observer.after_step(0)
    observer.after_step(1)
    observer.attach(1, after, epoch=0)
    with expecting(is_allowed, "follower lost an entry"):
        observer.after_step(1)
