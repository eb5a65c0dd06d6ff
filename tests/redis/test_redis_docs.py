"""The page on Redis names every command of Redis: as one that the gateway knows, or as one that it does not."""

import re
import shutil
from pathlib import Path
from runpy import run_path

import pytest
from oracle import Connection, running_server
from redis_py_suite import KNOWN

DOCS = Path(__file__).parents[2] / "docs"
WRITTEN = (DOCS / "reference" / "redis.md").read_text(encoding="utf-8")
NEWER = {"WAITAOF"}
"""Commands of Redis 7.2 that Redis 7.0 does not have."""


def commands_in(text):
    return set(re.findall(r"`([A-Z_-]+)`", text))


def known():
    return commands_in(run_path(str(DOCS / "reference.py"))["redis"]())


UNKNOWN = commands_in(WRITTEN.partition("These are unknown")[2].partition("\n\n")[0])
DIFFERENT = commands_in("".join(re.findall(r"^\| `[^|]+", WRITTEN.partition("## Commands")[2].partition("###")[0], re.MULTILINE)))


def test_the_commands_that_differ_are_known_and_the_unknown_ones_are_not():
    assert {"ACL", "ZRANGE"} <= DIFFERENT <= known()
    assert "DEBUG" in UNKNOWN
    assert UNKNOWN.isdisjoint(known())


def test_the_page_says_why_tests_of_redis_py_fail():
    assert KNOWN.keys() <= DIFFERENT | UNKNOWN


@pytest.mark.processes
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="redis-server is not installed: apt-get install redis-server")
def test_the_page_has_every_command_of_redis():
    with running_server() as server:
        connection = Connection(server.port)
        _, names = connection.call([b"COMMAND", b"LIST"])
        connection.close()
    assert known() | UNKNOWN == {name.decode().upper() for _, name in names if b"|" not in name} | NEWER
