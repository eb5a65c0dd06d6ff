"""A client that a module opens at import, under real application servers, as docs/how-to/web-applications.md shows it."""

import json
import re
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

import stretto
from app_servers import running
from hosting import local_config, patient
from stretto.apps.kv import KeyValueStore
from waiting import wait_for

pytestmark = pytest.mark.thorough

REQUESTS = 20

PAGE = (Path(__file__).parents[2] / "docs" / "how-to" / "web-applications.md").read_text(encoding="utf-8")
FILES = dict(re.findall(r"```python\n# (\w+\.py)\n(.*?)```", PAGE, re.DOTALL))
*WEB_SERVERS, CELERY = re.search(r"```sh\n(.*?)```", PAGE, re.DOTALL)[1].splitlines()

FILES["visits.py"] += """
for _ in range(3):
    store.increment(b"before the fork")
"""
FILES["tasks.py"] += """
app.conf.broker_transport_options = {"data_folder_in": "broker", "data_folder_out": "broker", "polling_interval": 0.05}
app.conf.worker_prefetch_multiplier = 0
"""


@pytest.fixture
def folder(processes, tmp_path):
    config = patient(local_config(3, protocol="adaptive"))
    processes(config)
    (tmp_path / "cluster.toml").write_text(config.to_toml())
    for name, source in FILES.items():
        (tmp_path / name).write_text(source)
    return tmp_path


def get(address):
    with closing(HTTPConnection(*address, timeout=120)) as connection:
        connection.request("GET", "/")
        response = connection.getresponse()
        assert response.status == 200
        return json.load(response)


@pytest.mark.parametrize("command", [*WEB_SERVERS, "gunicorn --preload --workers 2 --max-requests 7 wsgi:app"])
def test_each_web_request_counts_once(folder, command):
    command += " --fd {}" if command.startswith("uvicorn") else " --bind fd://{}"
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        running(folder, command.format(listener.fileno()), pass_fds=[listener.fileno()]),
        ThreadPoolExecutor(4) as browsers,
    ):
        assert sorted(browsers.map(get, [listener.getsockname()] * REQUESTS)) == list(range(1, REQUESTS + 1))


def test_each_task_of_celery_prefork_counts_once(folder, monkeypatch):
    monkeypatch.setenv("CELERY_BROKER_URL", "filesystem://")
    (folder / "broker").mkdir()
    subprocess.run([sys.executable, "-c", f"import tasks\nfor _ in range({REQUESTS}): tasks.visit.delay()"], cwd=folder, check=True)
    with stretto.connect(folder / "cluster.toml") as cluster:
        store = cluster.service(KeyValueStore)
        with running(folder, f"{CELERY} --without-mingle --without-gossip"):
            wait_for(lambda: int(store.get(b"visits") or 0) >= REQUESTS, "all tasks have run")
        assert int(store.get(b"visits")) == REQUESTS
