from stretto.replication import nonces
from stretto.replication.nonces import ServerNonces
from stretto.testing.port import RecordingPort


def test_a_nonce_counts_once_and_only_for_its_holder():
    given = ServerNonces(RecordingPort(0))
    server_nonce, other = given.give("a"), given.give("b")
    assert given.give("a") == server_nonce != other
    assert [given.take("b", server_nonce), given.take("c", server_nonce), given.take("a", other)] == [None] * 3
    assert [given.take("a", server_nonce), given.take("a", server_nonce)] == [0, None]
    assert given.give("a") != server_nonce


def test_a_revoked_nonce_does_not_count():
    given = ServerNonces(RecordingPort(0))
    server_nonce = given.give("a")
    given.revoke("a")
    assert given.take("a", server_nonce) is None


def test_the_oldest_nonce_goes_first(monkeypatch):
    monkeypatch.setattr(nonces, "_MAX_HOLDERS", 2)
    given = ServerNonces(RecordingPort(0))
    made = {holder: given.give(holder) for holder in "abc"}
    assert [given.take(holder, server_nonce) for holder, server_nonce in made.items()] == [None, 0, 0]
