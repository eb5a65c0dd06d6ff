"""A client that a module opens at import, under real application servers."""

import json
import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection

import pytest

import stretto
from hosting import local_config
from stretto.apps.kv import KeyValueStore
from waiting import wait_for

pytestmark = pytest.mark.thorough

REQUESTS = 20

BLOCKING = """
import os, stretto
from stretto.apps.kv import KeyValueStore

store = stretto.connect("cluster.toml", request_timeout_ms=60_000).service(KeyValueStore)
importer = os.getpid()
for _ in range(3):
    store.increment(b"at import")

def count():
    assert os.getpid() != importer
    return store.increment(b"n")
"""

WSGI = """
def app(environ, start_response):
    start_response("200 OK", [])
    return [b"%d" % count()]
"""

CELERY = """
import celery

app = celery.Celery("shop", broker="filesystem://")
app.conf.broker_transport_options = {"data_folder_in": "broker", "data_folder_out": "broker", "polling_interval": 0.05}
app.conf.worker_prefetch_multiplier = 0
task = app.task(count)
"""

FASTAPI = """
import fastapi, stretto
from stretto.apps.kv import KeyValueStore

store = stretto.connect_async("cluster.toml", request_timeout_ms=60_000).service(KeyValueStore)
app = fastapi.FastAPI()

@app.get("/")
async def count() -> int:
    return await store.increment(b"n")
"""


@pytest.fixture
def folder(processes, tmp_path):
    config = local_config(3, protocol="adaptive")
    processes(config)
    (tmp_path / "cluster.toml").write_text(config.to_toml())
    return tmp_path


@contextmanager
def running(folder, command, **options):
    environment = {**os.environ, "HOME": str(folder), "XDG_RUNTIME_DIR": str(folder)}  # gunicorn puts a control socket there
    with subprocess.Popen([sys.executable, "-m", *command.split()], cwd=folder, env=environment, process_group=0, **options) as server:
        try:
            yield
            server.terminate()
            server.wait(60)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)


def get(address):
    with closing(HTTPConnection(*address, timeout=120)) as connection:
        connection.request("GET", "/")
        response = connection.getresponse()
        assert response.status == 200
        return json.load(response)


@pytest.mark.parametrize(
    ("source", "command"),
    [
        (BLOCKING + WSGI, "gunicorn --preload --workers 2 --max-requests 7 --bind fd://{} shop:app"),
        (BLOCKING + WSGI, "gunicorn --preload --workers 2 --threads 4 --bind fd://{} shop:app"),
        (FASTAPI, "uvicorn --fd {} shop:app"),
        (FASTAPI, "gunicorn --preload --workers 2 --worker-class uvicorn.workers.UvicornWorker --bind fd://{} shop:app"),
    ],
    ids=["gunicorn", "gunicorn with threads", "FastAPI", "FastAPI under gunicorn"],
)
def test_each_web_request_counts_once(folder, source, command):
    (folder / "shop.py").write_text(source)
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        running(folder, command.format(listener.fileno()), pass_fds=[listener.fileno()]),
        ThreadPoolExecutor(4) as browsers,
    ):
        assert sorted(browsers.map(get, [listener.getsockname()] * REQUESTS)) == list(range(1, REQUESTS + 1))


def test_each_task_of_celery_prefork_counts_once(folder):
    (folder / "shop.py").write_text(BLOCKING + CELERY)
    (folder / "broker").mkdir()
    subprocess.run([sys.executable, "-c", f"import shop\nfor _ in range({REQUESTS}): shop.task.delay()"], cwd=folder, check=True)
    with stretto.connect(folder / "cluster.toml", request_timeout_ms=60_000) as cluster:
        store = cluster.service(KeyValueStore)
        with running(folder, "celery -A shop worker --pool prefork --concurrency 2 --without-mingle --without-gossip"):
            wait_for(lambda: int(store.get(b"n") or 0) >= REQUESTS, "all tasks have run")
        assert int(store.get(b"n")) == REQUESTS
