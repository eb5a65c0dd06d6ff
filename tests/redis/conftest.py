"""A gateway for each file of tests, and a client of it."""

import pytest
from gateways import config_of, serving


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """A gateway of a cluster with one replica."""
    with serving(config_of(1, protocol="unreplicated"), tmp_path_factory.mktemp("redis")) as made:
        yield made


@pytest.fixture
def client(server):
    """A client that repeats nothing; the databases are empty."""
    made = server.client(retry=None)
    made.flushall()
    return made
