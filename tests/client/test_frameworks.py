"""The applications of docs/how-to/web-applications.md, under real servers. Each opens its client before the server forks."""

import json
import re
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from textwrap import dedent

import pytest

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.runtime.local.cluster import LocalCluster
from support.app_servers import running
from support.hosting import local_config, patient
from support.waiting import wait_for

pytestmark = pytest.mark.thorough

REQUESTS = 20

HOW_TO = Path(__file__).parents[2] / "docs" / "how-to"
PAGES = "".join((HOW_TO / name).read_text(encoding="utf-8") for name in ("call-other-systems.md", "web-applications.md"))
FILES = {name: dedent(code) for name, code in re.findall(r"```python\n *# (\w+\.py)\n(.*?)```", PAGES, re.DOTALL)}
ASGI_SERVERS, (WSGI_SERVER, CELERY) = (dedent(code).strip().splitlines() for code in re.findall(r"```sh\n(.*?)```", PAGES, re.DOTALL))

FILES["visits.py"] += """
for _ in range(3):
    cluster().call(KeyValueStore.increment, b"before the fork")
"""
FILES["tasks.py"] += """
app.conf.broker_transport_options = {"data_folder_in": "broker", "data_folder_out": "broker", "polling_interval": 0.05}
app.conf.worker_prefetch_multiplier = 0
"""


@pytest.fixture
def sources(tmp_path):
    for name, source in FILES.items():
        (tmp_path / name).write_text(source)
    return tmp_path


@pytest.fixture
def folder(processes, sources):
    config = patient(local_config(3, protocol="adaptive"))
    processes(config)
    (sources / "cluster.toml").write_text(config.to_toml())
    return sources


@contextmanager
def serving(folder, command):
    """Run a web server, and yield a function that sends it a request."""

    def request(method, path):
        with closing(HTTPConnection(*listener.getsockname(), timeout=120)) as connection:
            connection.request(method, path)
            response = connection.getresponse()
            assert response.status == 200
            return json.load(response)

    command += " --fd {}" if command.startswith("uvicorn") else " --bind fd://{}"
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        running(folder, command.format(listener.fileno()), pass_fds=[listener.fileno()]),
    ):
        yield request


@pytest.mark.parametrize("command", [WSGI_SERVER, "gunicorn --preload --workers 2 --max-requests 7 wsgi:app"])
def test_each_web_request_counts_once(folder, command):
    with serving(folder, command) as request, ThreadPoolExecutor(4) as browsers:
        assert sorted(browsers.map(request, ["GET"] * REQUESTS, ["/"] * REQUESTS)) == list(range(1, REQUESTS + 1))


def test_the_fastapi_application_passes_its_test_without_a_cluster(sources):
    subprocess.run([sys.executable, "-m", "pytest", "-q", "test_web.py"], cwd=sources, check=True, timeout=120)


@pytest.mark.parametrize("command", ASGI_SERVERS)
def test_the_worker_in_the_lifespan_gives_each_request_its_result(sources, monkeypatch, start_stretto, command):
    monkeypatch.chdir(sources)
    paths = [f"/invoices/{number}?cents={number * 1_000}" for number in range(REQUESTS)]
    try:
        for arguments in ("init --service billing:Billing", "up"):
            assert start_stretto("cluster", *arguments.split()).wait(120) == 0
        with serving(sources, command) as request, ThreadPoolExecutor(4) as browsers:
            assert list(browsers.map(request, ["PUT"] * REQUESTS, paths)) == ["paid"] * 10 + ["declined"] * (REQUESTS - 10)
    finally:
        LocalCluster(sources).stop()


def test_each_task_of_celery_prefork_counts_once(folder, monkeypatch):
    monkeypatch.setenv("CELERY_BROKER_URL", "filesystem://")
    (folder / "broker").mkdir()
    subprocess.run([sys.executable, "-c", f"import tasks\nfor _ in range({REQUESTS}): tasks.visit.delay()"], cwd=folder, check=True)
    with stretto.connect(folder / "cluster.toml") as cluster:
        store = cluster.service(KeyValueStore)
        with running(folder, f"{CELERY} --without-mingle --without-gossip"):
            wait_for(lambda: int(store.get(b"visits") or 0) >= REQUESTS, "all tasks have run")
        assert int(store.get(b"visits")) == REQUESTS
