"""A running cluster is replaced member by member, by members of another release, while clients of both releases call it."""

from __future__ import annotations

import subprocess
import sys
import time

import msgspec
import pytest
from former import ROOT, running, source_of

from stretto import OutcomeUnknown, catalog, connect
from stretto.apps.kv import KeyValueStore
from stretto.cli.main import run
from stretto.core.config import Timeouts
from stretto.runtime.local_cluster import in_service, loopback_config
from stretto.runtime.metrics import fetch_metrics, metrics_or_none
from waiting import wait_for

FORMER = "a670420"
"""The first commit whose members work together with those of today."""

CLIENT = """
import signal, sys
import stretto
from stretto.apps.kv import KeyValueStore

ended = []
signal.signal(signal.SIGTERM, lambda *_: ended.append(True))
key, calls = sys.argv[2].encode(), 0
with stretto.connect(sys.argv[1]) as cluster:
    store = cluster.service(KeyValueStore)
    while not ended:
        calls += 1
        assert store.increment(key) == calls, "an operation happened twice, or never"
        assert store.get(key) == str(calls).encode(), "a query has missed an operation"
        if calls == 1:
            print("calls", flush=True)
print(calls)
"""
"""Each call needs an answer: one that ends with an error ends the program."""


class Cluster:
    """Members and clients, each of a source tree of its own."""

    def __init__(self, directory, protocol):
        sequencers = 0 if catalog.protocol(protocol).sequencer is None else 2
        config = loopback_config(3, protocol, "stretto.apps.kv:KeyValueStore", sequencers=sequencers)
        self.config = msgspec.structs.replace(config, timeouts=Timeouts(request_timeout_ms=60_000))  # on a busy machine, too
        self.directory = directory
        self.file = directory / "cluster.toml"
        self.file.write_text(self.config.to_toml(), "utf-8")
        self.members = {}
        self.clients = []

    def start(self, address, source, *options):
        kind, index = ("replica", address) if address < self.config.n else ("sequencer", address - self.config.n)
        command = [sys.executable, "-m", "stretto", kind, "--config", self.file, "--index", str(index), *options]
        with (self.directory / f"{address}.log").open("ab") as log:
            self.members[address] = subprocess.Popen(command, env=running(source), stderr=log)

    def serves(self, address):
        log = (self.directory / f"{address}.log").read_text("utf-8")
        assert self.members[address].poll() is None, log[-2_000:]
        return in_service(metrics_or_none(self.config, address))

    def replace(self, address, source):
        self.members[address].terminate()
        self.members[address].wait()
        self.start(address, source)
        wait_for(lambda: self.serves(address), f"member {address} does not serve")

    def call(self, source, name):
        """Start a client, and return when it has had an answer."""
        command = [sys.executable, "-c", CLIENT, self.file, name]
        client = subprocess.Popen(command, env=running(source), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self.clients.append(client)
        assert client.stdout.readline() == "calls\n", client.stderr.read()

    def end(self):
        for process in (*self.clients, *self.members.values()):
            process.kill()
            process.communicate()


@pytest.fixture
def cluster(tmp_path, request):
    made = Cluster(tmp_path, request.param)
    yield made
    made.end()


@pytest.mark.thorough
@pytest.mark.own_python
@pytest.mark.parametrize("cluster", [name for name in catalog.protocol_names() if name != "unreplicated"], indirect=True)
def test_members_of_two_releases_replace_each_other_under_load(cluster, tmp_path):
    former, addresses = source_of(FORMER, tmp_path), range(len(cluster.config.members))
    for address in addresses:
        cluster.start(address, former, *(["--bootstrap"] if address < cluster.config.n else []))
    for address in addresses:
        wait_for(lambda address=address: cluster.serves(address), f"member {address} does not serve")
    cluster.call(former, "former")
    cluster.call(ROOT, "present")
    for source, order in ((ROOT, addresses), (former, reversed(addresses))):
        for address in order:
            cluster.replace(address, source)
            time.sleep(0.5)  # load on this mixture
        cluster.call(former, f"former client, {source.name}")
        cluster.call(ROOT, f"present client, {source.name}")
    for client in cluster.clients:
        client.terminate()
        calls, errors = client.communicate()
        assert client.returncode == 0, errors
        assert int(calls) > 1


@pytest.mark.thorough
@pytest.mark.own_python
@pytest.mark.parametrize("cluster", ["speculative"], indirect=True)
def test_the_last_replica_of_the_former_release_is_rescued_without_its_uncommitted_entries(cluster, tmp_path, capsys):
    former, rescued = source_of(FORMER, tmp_path), tmp_path / "rescued"
    for address in range(3):
        cluster.start(address, former, "--bootstrap")
    with connect(cluster.config) as client:
        client.call(KeyValueStore.put, b"key", b"answered")
        wait_for(lambda: (metrics_or_none(cluster.config, 0) or {}).get("committed", 0) >= 2, "the call is not committed")
        for address in (1, 2):
            cluster.members[address].kill()
            cluster.members[address].wait()
        with pytest.raises(OutcomeUnknown):
            client.within(1_000).call(KeyValueStore.put, b"key", b"in vain")
    host, port = cluster.config.places[0]
    assert run(["backup", "rescue", f"{host}:{port}", str(rescued), "--config", str(cluster.file)]) == 0
    assert b"answered" in rescued.read_bytes()
    metrics = fetch_metrics(cluster.config, 0)  # on a busy machine, a view change may have kept the call out of its log
    assert ("sends only committed entries" in capsys.readouterr().err) == (metrics["last_position"] > metrics["committed"])
