"""The deadlines of connections that have not logged in, and changes of the users."""

import asyncio
import logging
from functools import partial

import pytest

from stretto.core.errors import ConfigurationError
from stretto.runtime.net import pending_logins
from stretto.runtime.net.pending_logins import PendingLogins
from stretto.runtime.net.users import RenewedUsers, UserChanges, read_users


@pytest.mark.parametrize(("grace_s", "evicted"), [(0, [1, 2]), (1_000, [])])
def test_oldest_of_many_connections_are_evicted_after_a_grace_period(monkeypatch, grace_s, evicted):
    monkeypatch.setattr(pending_logins, "_MANY", 3)
    monkeypatch.setattr(pending_logins, "_GRACE_S", grace_s)
    logins, closed = PendingLogins(), []

    async def connect():
        for number in range(6):
            logins.add(number, partial(closed.append, number))
            logins.discard(0)

    asyncio.run(connect())
    assert closed == evicted


def test_file_of_users_must_not_be_empty_at_the_start(tmp_path):
    (file := tmp_path / "users").write_text("# nobody")
    with pytest.raises(ConfigurationError, match="names no user"):
        RenewedUsers(file, read_users, logging.getLogger("stretto.test"))


def test_file_that_is_empty_for_a_moment_removes_no_user(tmp_path):
    (file := tmp_path / "users").write_text("ann writer old")
    changes = UserChanges(RenewedUsers(file, read_users, logging.getLogger("stretto.test")))
    file.write_text("")
    assert changes.poll() is None
    file.write_text("ann writer newer")
    assert [changes.poll(), list(changes.poll()), changes.poll()] == [None, [b"ann"], None]
