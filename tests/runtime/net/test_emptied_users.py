"""A file of users that is empty: for a moment, or for good."""

import logging

from stretto.runtime.net.users import RenewedUsers, read_users


def test_logins_go_on_while_the_file_is_rewritten(tmp_path, monkeypatch):
    now_s = 0
    monkeypatch.setattr("time.monotonic", lambda: now_s)
    (file := tmp_path / "users").write_text("ann writer sesame")
    users = RenewedUsers(file, read_users, logging.getLogger("stretto.test"))
    for _ in range(2):
        file.write_text("")
        assert users.find(b"ann", b"sesame")
        now_s += 3
        assert not users.find(b"ann", b"sesame")
        file.write_text("ann writer sesame")
        assert users.find(b"ann", b"sesame")
    file.write_text("# ann writer sesame")
    assert not users.find(b"ann", b"sesame")
