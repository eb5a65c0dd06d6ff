"""A gateway's users, their permissions, and the ACL LOG. Users have the same roles as the clients of a cluster."""

from __future__ import annotations

import hmac
import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from time import time_ns
from typing import Any, Final, NamedTuple

from stretto.core.errors import ConfigurationError
from stretto.core.text_files import read_text
from stretto.redis.commands.table import COMMANDS
from stretto.redis.gateway.command_table import OWN
from stretto.redis.resp.parser import Command
from stretto.redis.resp.replies import Reply
from stretto.runtime.system.file_reload import Renewed

DEFAULT: Final = b"default"
"""The user of clients that name none."""
READER, WRITER = ROLES = ("reader", "writer")

_MAX_REFUSALS: Final = 128
_NOT_FOR_READERS: Final = frozenset(("write", "admin"))
_CHANGING_OTHERS: Final = (
    [b"PUBLISH"],
    [b"SPUBLISH"],
    [b"ACL", b"LOG", b"RESET"],
    [b"CLIENT", b"KILL"],
    [b"CLIENT", b"UNBLOCK"],
    [b"CLIENT", b"PAUSE"],
    [b"CLIENT", b"UNPAUSE"],
)
"""How commands begin that change something for others, though their flags do not say so."""


class User(NamedTuple):
    """Someone with a role. `password`: None if none is needed."""

    name: bytes
    role: str
    password: bytes | None

    def may_run(self, command: Command) -> bool:
        """Whether a command is allowed. One that does not exist is: it has an answer of its own."""
        if self.role == WRITER:
            return True
        name = command[0].upper()
        entry = COMMANDS.get(name) or OWN.get(name)
        if entry is None:
            return True
        if entry.group == "scripting":
            return name.endswith(b"_RO")
        changes_others = any(name == words[0] and list(map(bytes.upper, command[: len(words)])) == words for words in _CHANGING_OTHERS)
        return not changes_others and _NOT_FOR_READERS.isdisjoint(entry.flags)


class Users:
    """The users of a gateway, by their names."""

    def __init__(self, users: Iterable[User]) -> None:
        self._by_name = {user.name: user for user in users}

    @property
    def by_name(self) -> Mapping[bytes, User]:
        """All of them."""
        return self._by_name

    @property
    def unnamed(self) -> User | None:
        """The user of a client that has not logged in; None if it must give a password first."""
        user = self.by_name.get(DEFAULT)
        return user if user is not None and user.password is None else None

    def find(self, name: bytes, password: bytes) -> User | None:
        """The user with this name and password."""
        user = self.by_name.get(name)
        return user if user is not None and (user.password is None or hmac.compare_digest(user.password, password)) else None


class RenewedUsers(Users):
    """The users that `read()` finds in `file`. If that is renewed, the next one who connects is judged by what it says then."""

    def __init__(self, file: Path, read: Callable[[Path], Users]) -> None:
        super().__init__(())
        self._renewed = Renewed([file], partial(read, file), logging.getLogger("stretto.redis"))

    @property
    def by_name(self) -> Mapping[bytes, User]:
        return self._renewed.value.by_name


def with_password(password: str | None) -> Users:
    """Only the default user, who may do everything, with this password or none."""
    return Users([User(DEFAULT, WRITER, None if password is None else password.encode())])


def read_password(file: Path) -> Users:
    """The same, with the password that a file holds. Raises ConfigurationError."""
    password = read_text(file).strip()
    if not password:
        raise ConfigurationError("holds no password", file=file)
    return with_password(password)


def read_users(file: Path) -> Users:
    """The users of a file: a line for each, with name, role and password. Raises ConfigurationError."""
    users: dict[bytes, User] = {}
    for number, line in enumerate(read_text(file).splitlines(), 1):
        words = line.split()
        if not words or words[0].startswith("#"):
            continue
        if len(words) != 3 or words[1] not in ROLES:
            raise ConfigurationError(f"line {number} is not a name, a role ({' or '.join(ROLES)}) and a password", file=file)
        name, role, password = words
        if name.encode() in users:
            raise ConfigurationError(f"line {number} names {name} again", file=file)
        users[name.encode()] = User(name.encode(), role, password.encode())
    if not users:
        raise ConfigurationError("names no user", file=file)
    return Users(users.values())


class Refusals:
    """The latest refusals, for ACL LOG. Equal ones within a minute are one."""

    def __init__(self) -> None:
        self._kept: deque[dict[bytes, Any]] = deque(maxlen=_MAX_REFUSALS)
        self._count = 0

    def add(self, reason: bytes, about: bytes, user: bytes, client: bytes) -> None:
        """A client was refused a command, or its password was wrong. `client`: its line in CLIENT LIST."""
        now_ms = time_ns() // 1_000_000
        for entry in self._kept:
            same = (entry[b"reason"], entry[b"object"], entry[b"username"]) == (reason, about, user)
            if same and now_ms - entry[b"timestamp-last-updated"] < 60_000:
                entry[b"count"] += 1
                entry[b"timestamp-last-updated"] = now_ms
                return
        self._kept.appendleft(
            {
                b"count": 1,
                b"reason": reason,
                b"context": b"toplevel",
                b"object": about,
                b"username": user,
                b"age-seconds": 0.0,
                b"client-info": client,
                b"entry-id": self._count,
                b"timestamp-created": now_ms,
                b"timestamp-last-updated": now_ms,
            }
        )
        self._count += 1

    def latest(self, count: int) -> Reply:
        """The latest ones, as ACL LOG shows them."""
        now_ms = time_ns() // 1_000_000
        return [entry | {b"age-seconds": (now_ms - entry[b"timestamp-created"]) / 1_000} for entry in list(self._kept)[: max(count, 0)]]

    def clear(self) -> None:
        """Forget them."""
        self._kept.clear()
