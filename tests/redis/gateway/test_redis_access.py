"""What a Redis client may do before its login, and after its user has changed."""

import asyncio
import logging
from functools import wraps
from types import SimpleNamespace

import pytest

from stretto.core.config import ClusterConfig
from stretto.redis.gateway import registry
from stretto.redis.gateway.server import Gateway
from stretto.redis.store import RedisStore
from stretto.redis.versions import LATEST_VERSION
from stretto.runtime.net import pending_logins
from stretto.runtime.net.users import RenewedUsers, read_users
from stretto.services.service import ServiceMachine
from support.resp import Transport, wire

NOW_NS = 1_800_000_000_000_000_000


class Site:
    """A gateway without sockets, whose store runs in this process."""

    def __init__(self, folder):
        self.file = folder / "users"
        self.file.write_text("ann writer of-ann\nbob writer of-bob\n")
        self.machine = machine = ServiceMachine(RedisStore)

        def call(operation, done, reads):
            asyncio.get_running_loop().call_soon(done, machine.execute(operation, NOW_NS, 1)[0])

        users = RenewedUsers(self.file, read_users, logging.getLogger("stretto.test"))
        self.gateway = Gateway(SimpleNamespace(call=call), None, ClusterConfig(()), users)

    def connect(self, data=b""):
        client, transport = self.gateway.new_client(), Transport()
        client.connection_made(transport)
        transport.send = client.data_received
        transport.send(data)
        return transport


def in_loop(test):
    return wraps(test)(lambda **arguments: asyncio.run(asyncio.wait_for(test(**arguments), 60)))


async def until(condition):
    while not condition():
        await asyncio.sleep(0.001)


@pytest.mark.parametrize(
    "data", [b"*2\r\n$4\r\nAUTH\r\n$50000\r\n" + bytes(40_000), b"*9999\r\n" + b"$1\r\na\r\n" * 6_000, b"RESET\r\n" * 6_000], ids=len
)
@in_loop
async def test_input_before_a_login_is_limited(tmp_path, data):
    stranger = Site(tmp_path).connect(data[:20_000])
    assert stranger.is_open
    stranger.send(data[20_000:])
    assert not stranger.is_open
    assert stranger.written.endswith(b"-NOAUTH Authentication required.\r\n")


@in_loop
async def test_large_command_may_follow_the_login_at_once(tmp_path):
    ann = Site(tmp_path).connect(b"AUTH ann of-ann\r\n" + wire(b"APPEND", b"key", bytes(40_000)))
    await until(lambda: ann.written == b"+OK\r\n:40000\r\n")
    assert ann.is_open


@in_loop
async def test_login_has_a_deadline_and_ignores_a_pause(tmp_path, monkeypatch):
    monkeypatch.setattr(pending_logins, "LOGIN_TIMEOUT_S", 0)
    site = Site(tmp_path)
    reset = site.connect(b"AUTH ann of-ann\r\nRESET\r\n")
    site.connect(b"AUTH ann of-ann\r\nCLIENT PAUSE 100000\r\n")
    bob, silent = site.connect(b"AUTH bob of-bob\r\n"), site.connect()
    await until(lambda: not silent.is_open)
    assert (bob.is_open, reset.is_open) == (True, False)


@in_loop
async def test_full_gateway_evicts_the_oldest_connection_without_a_login(tmp_path, monkeypatch):
    monkeypatch.setattr(registry, "MAX_CLIENTS", 3)
    site = Site(tmp_path)
    connections = [site.connect(data) for data in (b"AUTH ann of-ann\r\n", b"", b"", b"AUTH bob of-bob\r\n")]
    assert [each.is_open for each in connections] == [True, False, True, True]
    assert connections[-1].written == b"+OK\r\n"


@in_loop
async def test_other_clients_see_no_passwords(tmp_path):
    site = Site(tmp_path)
    site.gateway.shared.slow_log.settings[b"slowlog-log-slower-than"] = 0
    monitor = site.connect(b"AUTH ann of-ann\r\nMONITOR\r\n")
    bob = site.connect(b"AUTH sesame bob\r\nAUTH bob of-bob\r\nACL SETUSER eve >sesame\r\nMIGRATE h 1 k 0 0 AUTH sesame\r\nECHO end\r\n")
    await until(lambda: bob.written.endswith(b"end\r\n"))
    logs = site.connect(b"AUTH ann of-ann\r\nACL LOG\r\nSLOWLOG GET\r\n")
    assert b"ECHO" in monitor.written
    assert logs.written.count(b"(redacted)") == 2
    assert b"sesame" not in monitor.written + logs.written


@pytest.mark.parametrize(("role", "cluster_version", "stored"), [("reader", 3, 2), ("reader", 4, 0), ("writer", 4, 2)])
@in_loop
async def test_eval_ro_of_a_reader_stores_no_script_from_cluster_version_4(tmp_path, role, cluster_version, stored):
    site = Site(tmp_path)
    site.file.write_text(f"ann {role} of-ann\n")
    site.machine.change_version(LATEST_VERSION, 0, 0)
    site.machine.set_cluster_version(cluster_version)
    ann = site.connect(b"AUTH ann of-ann\r\neval_ro return(7) 0\r\nMULTI\r\nEVAL_RO return(8) 0\r\nEXEC\r\nEVAL_RO return( 0\r\n")
    await until(lambda: b"-ERR" in ann.written)
    assert ann.written.startswith(b"+OK\r\n:7\r\n+OK\r\n+QUEUED\r\n*1\r\n:8\r\n-ERR Error compiling script")
    assert len(site.machine.service.scripts) == stored
