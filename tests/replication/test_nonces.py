from stretto.replication import nonces
from stretto.replication.nonces import Tickets
from stretto.testing.port import RecordingPort


def test_a_ticket_counts_once_and_only_for_its_holder():
    given = Tickets(RecordingPort(0))
    ticket, other = given.give("a"), given.give("b")
    assert given.give("a") == ticket != other
    assert [given.take("b", ticket), given.take("c", ticket), given.take("a", other)] == [None] * 3
    assert [given.take("a", ticket), given.take("a", ticket)] == [0, None]
    assert given.give("a") != ticket


def test_a_revoked_ticket_does_not_count():
    given = Tickets(RecordingPort(0))
    ticket = given.give("a")
    given.revoke("a")
    assert given.take("a", ticket) is None


def test_the_oldest_ticket_goes_first(monkeypatch):
    monkeypatch.setattr(nonces, "_MAX_HOLDERS", 2)
    given = Tickets(RecordingPort(0))
    made = {holder: given.give(holder) for holder in "abc"}
    assert [given.take(holder, ticket) for holder, ticket in made.items()] == [None, 0, 0]
