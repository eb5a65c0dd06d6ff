"""Both releases agree on whether a Redis command has changed anything. Replicas compare that along with a large result."""

import subprocess
import sys

import pytest
from former import ROOT, running, source_of

PROGRAM = """
import json, pathlib, sys, zlib
from stretto.core.state_machine import encode
from stretto.redis.store import RedisStore
from stretto.services.service import ServiceMachine

machine, pairs = ServiceMachine(RedisStore), [str(number // 2) for number in range(1_000)]
commands = [command for command, _ in json.loads(zlib.decompress(pathlib.Path(sys.argv[1]).read_bytes()))]
for command in [["FLUSHALL"], *commands, *([name, name, *pairs] for name in ("HSET", "SADD", "ZADD"))]:
    operation = encode(("run", [(0, 2, [[word.encode("latin-1") for word in command]])]))
    print(ascii(command[:4]), [machine.execute(operation, 1_800_000_000 * 10**9, 1)[1] is None for _ in range(2)])
"""
"""Executes each command twice, since many change nothing the second time."""


@pytest.mark.processes
@pytest.mark.thorough
def test_version_1_of_the_redis_store_counts_the_same_commands_as_changes(tmp_path):
    command = [sys.executable, "-c", PROGRAM, ROOT / "tests/redis/recorded/version-1.json.zz"]
    former, present = (
        subprocess.check_output(command, env=running(source)).splitlines() for source in (source_of("a670420", tmp_path), ROOT)
    )
    assert former
    assert [line for line, expected in zip(present, former, strict=True) if line != expected] == []
