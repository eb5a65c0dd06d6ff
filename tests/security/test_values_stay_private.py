"""Status, HTTP ports, the dashboard and logs name methods and containers, and show no arguments, results or stored keys."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import msgspec
import pytest

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.cli.main import run
from stretto.core.state_machine import method_of
from stretto.dashboard.history import History, Latencies
from stretto.dashboard.server import data
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from stretto.services.service import ServiceMachine
from support.hosting import patient
from support.secret_service import Vault
from support.waiting import wait_for

SECRET = "s3cret"
ODD = 2


def page(port, path):
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


@pytest.mark.processes
@pytest.mark.thorough
def test_secret_is_logged_only_as_a_failing_timers_key_and_in_an_exception(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[1]), prepend=":")
    config = patient(loopback_config(3, "adaptive", "support.secret_service:Vault", http=True))
    cluster = LocalCluster.create(tmp_path, config, lambda index: ("env", f"SUFFIX={index == ODD}"))
    history, shown = History(config), []

    def is_shown(text):
        """Collects all outputs that need no access to a log."""
        members = cluster.status()
        history.add(time.time(), config, members, Latencies())
        for options in ([], ["--json"]):
            run(["status", "--config", str(cluster.file), *options])
        ports = [page(config.replicas[0].port + 1, path) for path in ("/status", "/readyz", "/metrics")]
        shown.extend([repr(members), data(history, 0).decode(), *capsys.readouterr(), *ports])
        return any(text in each for each in shown)

    with cluster:
        cluster.start()
        with stretto.connect(cluster.file) as client, ThreadPoolExecutor(1) as pool:
            for method in (Vault.store_slowly, Vault.search_slowly):

                def is_seen_busy(method=method):
                    call = pool.submit(client.call, method, SECRET)
                    while not call.done():
                        is_shown("")
                    assert call.result() == SECRET
                    return is_shown(f"'method': '{method.__name__}'")

                wait_for(is_seen_busy, "a replica is busy with the slow call")
            client.call(Vault.log_in, SECRET)
            wait_for(lambda: is_shown("failing timers in expiries"), "the timer fails")
            client.call(Vault.diverge, SECRET)
            wait_for(lambda: cluster.state(ODD) != "running", "the odd replica stops")
            with pytest.raises(stretto.OutcomeUnknown):  # the other two differ, so no majority agrees
                client.within(1_000).call(Vault.diverge_everywhere, SECRET)
            wait_for(lambda: is_shown("no majority of the replicas agrees"), "the status warns")

    assert [each for each in shown if SECRET in each] == []
    log = "".join(file.read_text() for file in cluster.logs)
    for text in ("busy for long", "store_slowly", "a call of diverge gave another result", "outcomes differ", "diverge_everywhere"):
        assert text in log
    for exception in (f"the timer '{SECRET}' in expiries failed", f"exception of {SECRET}"):
        assert exception in log
        log = log.replace(exception, "")
    assert [line for line in log.splitlines() if SECRET in line] == []


def test_operation_of_a_plain_state_machine_has_no_method():
    """It may look like a service's call, and begin with a stored key."""
    operation = msgspec.msgpack.encode(["get", b"key"])
    assert method_of(ServiceMachine(KeyValueStore), operation) == "get"
    assert method_of(object(), operation) == ""
