"""The dashboard's guard against DNS rebinding."""

from contextlib import closing
from http.client import HTTPConnection

import pytest

from stretto.core.config import ClusterConfig
from stretto.dashboard.history import History
from stretto.dashboard.server import serving_dashboard


@pytest.mark.parametrize(
    ("host", "insecure", "status"),
    [("localhost:80", False, 200), ("[::1]:80", False, 200), ("page.example", False, 403), ("page.example", True, 200)],
)
def test_foreign_host_needs_insecure(host, insecure, status):
    with (
        serving_dashboard(("127.0.0.1", 0), History(ClusterConfig(())), insecure=insecure) as server,
        closing(HTTPConnection("127.0.0.1", server.port, timeout=60)) as connection,
    ):
        connection.request("HEAD", "/", headers={"Host": host})
        assert connection.getresponse().status == status
