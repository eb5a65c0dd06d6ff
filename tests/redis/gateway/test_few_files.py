"""A gateway at its limit of files refuses new clients, and serves those that it has."""

import resource
import socket
from contextlib import ExitStack

import pytest
from gateways import config_of, serving


@pytest.mark.processes
@pytest.mark.thorough
def test_a_leaking_pool_disturbs_no_other_client(tmp_path):
    with serving(config_of(1, protocol="unreplicated"), tmp_path) as server, server.client() as client, ExitStack() as leaked:
        assert client.incr("n") == 1
        pid = server.process.pid
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (128, resource.prlimit(pid, resource.RLIMIT_NOFILE)[1]))
        pool = [leaked.enter_context(socket.create_connection(("127.0.0.1", server.port), 60)) for _ in range(300)]
        assert pool[-1].recv(100) == b"-ERR max number of clients reached\r\n"
        assert client.incr("n") == 2
