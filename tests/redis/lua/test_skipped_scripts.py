"""A script that an operator has skipped does not run again, whatever has travelled with it."""

import time
from contextlib import closing

import pytest
from gateways import config_of, serving
from oracle import Connection

from stretto.cli import skip

LONG = b"redis.call('DEL', 'precious') for _ = 1, 90000 do redis.call('SORT', 'list', 'LIMIT', 0, 1) end"


@pytest.mark.processes
@pytest.mark.thorough
def test_all_commands_of_a_skipped_call_fail(tmp_path):
    config = config_of(1, protocol="adaptive")
    with serving(config, tmp_path) as server, closing(server.client()) as client:
        client.rpush("list", *range(20_000))
        client.set("precious", 1)
        with closing(Connection(server.port)) as first, closing(Connection(server.port)) as second:
            first.call([b"PING"])
            second.call([b"PING"])
            client.client_pause(60_000)
            first._socket.sendall(b'INCR count\r\nEVAL "%b" 0\r\n' % LONG)
            second._socket.sendall(b"SELECT 1\r\nINCR count\r\n")
            client.client_id()
            client.client_unpause()
            deadline = time.monotonic() + 60
            while not (found := [each for each in skip._find(config).items() if max(each[1].replicas.values()) > 1]):
                assert time.monotonic() < deadline
                time.sleep(0.1)
            assert skip._skip(config, *found[0], 60) is None
            assert [b"skipped" in reply()[1] for reply in (first.reply, first.reply, second.reply)] == [True] * 3
            assert first.call([b"MGET", b"precious", b"count"])[1][0] == ("$", b"1")
            assert client.get("count") is None
            assert len(client.client_list()) == 2  # `second` has not got its database
