"""The chart's commands, files and probes, run in namespaces."""

import json
import re
import shutil
import subprocess
from base64 import b64encode
from pathlib import Path

import pytest
from helm_client import MANUAL, REDIS, ROOT, make_certificate, manual_blocks, render, render_hook, tool
from pods import Pod

import redis
from stretto.apps.kv import KeyValueStore
from stretto.cli.main import run
from stretto.lab.torture.namespaces import CLIENTS
from stretto.testing import read_backup
from support.ipv6_networks import ipv6_address, needs_ipv6, switch_to_ipv6
from support.waiting import wait_for

pytestmark = [pytest.mark.thorough, pytest.mark.parametrize("network", [4], indirect=True)]

COMMANDS = [line.split() for block in manual_blocks("sh") for line in block.splitlines()]
REPLICAS, GATEWAY = range(3), 3


class Release:
    """The pods of a release, by the number of their host. Each new pod has another address than the one before it."""

    def __init__(self, network, directory, secrets):
        self.pods = {}
        self.secrets = secrets
        self.next_address = network.move
        self._network = network
        self._directory = directory

    def configure(self, *options, name="orders"):
        self._name = name
        self._objects = render(self._directory, *options, release=name)

    def start_replicas(self, *indices):
        for index in indices:
            self._start(index, self._objects["StatefulSet", self._name], f"{self._name}-{index}")

    def start_gateway(self, kind):
        return self._start(GATEWAY, self._objects["Deployment", f"{self._name}-{kind}"], kind)

    def run_hook(self, *options):
        """The exit status and the output of the hook of an upgrade with these options."""
        pod = self._start(GATEWAY, render_hook(self._directory, *options), "orders-check")
        self.publish_names()
        return pod.wait(), self.pods.pop(GATEWAY).log

    def publish_names(self):
        """Let all pods see the current records of the headless Service."""
        includes_unready = self._objects["Service", self._name]["spec"].get("publishNotReadyAddresses")
        records = {pod.hostname: pod.address for pod in self.pods.values() if includes_unready or pod.passes("readiness")}
        for pod in self.pods.values():
            pod.resolve(records)

    def await_probe(self, kind, *hosts):
        wait_for(lambda: all(self.pods[host].passes(kind) for host in hosts), f"the {kind} probes of {hosts} pass")

    def kill(self, *hosts):
        for host in hosts:
            pod = self.pods.pop(host)
            pod.kill()
            print(f"--- {pod.name} at {pod.address}\n{pod.log}")

    def _start(self, host, workload, name):
        self.pods[host] = Pod(workload, name, self._network.command(host), self.next_address(host), self.secrets, self._directory)
        return self.pods[host]


def create_secrets():
    """Follow the manual, in the current directory."""
    secrets = {}
    for command in COMMANDS:
        match command:
            case ["stretto", *arguments]:
                assert run(arguments) == 0
            case ["openssl", *arguments]:
                subprocess.run([tool("openssl"), *arguments], check=True)
            case ["kubectl", "create", "secret", "generic", name, *options]:
                secrets[name] = read_files(*(option.removeprefix("--from-file=") for option in options))
    return secrets


def read_files(*names):
    return {name: Path(name).read_text() for name in names}


@pytest.fixture
def release(network, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    release = Release(network, tmp_path, create_secrets())
    with network.entered(CLIENTS):
        yield release
    release.kill(*release.pods)


def bearer(file):
    return f"Bearer {Path(file).read_text().strip()}"


def await_greeting(release):
    """Read through the gateway, which runs throughout and must follow the replicas to their new addresses."""
    headers = {"Authorization": bearer("password"), "Host": "orders-http:8080"}
    key, value = (b64encode(word).decode() for word in (b"greeting", b"hello"))

    def has_greeting():
        status, text = release.pods[GATEWAY].request("gateway", "/call/get", body=json.dumps({"key": key}), **headers)
        assert status in (503, 504) or json.loads(text) == {"result": value}, text
        return status == 200

    wait_for(has_greeting, "the gateway reaches the cluster")


def start_for_the_first_time(release):
    release.configure()
    release.start_replicas(*REPLICAS)
    release.start_gateway("http")
    release.await_probe("startup", *REPLICAS)  # before the name of any peer resolves
    release.publish_names()
    first = release.pods[0]
    assert first.request("metrics", "/readyz") == (503, "Service Unavailable\n")
    assert first.request("metrics", "/metrics")[0] == 401
    pods = {pod.name: pod for pod in release.pods.values()}
    outputs = [pods[command[2]].execute(*command[4:]) for command in COMMANDS if command[:2] == ["kubectl", "exec"]]
    assert outputs[-1].strip() == "hello"
    release.await_probe("readiness", *REPLICAS, GATEWAY)
    release.await_probe("liveness", GATEWAY)
    assert first.request("metrics", "/metrics", Authorization=bearer("http-token"))[0] == 200
    [url] = [text for text in MANUAL.split("`") if text.startswith("stretto://")]
    assert release.pods[GATEWAY].execute("stretto", "kv", "get", "greeting", "--config", url).strip() == "hello"


def rewind_a_copy(release):
    page = (ROOT / "docs" / "how-to" / "undo-a-mistake.md").read_text(encoding="utf-8").replace("2027-01-05", "2020-01-05")
    block = page.partition("## On Kubernetes")[2].split("```")[1]
    _, calls, cat, *copy, rewind = block.splitlines()
    calls, cat, rewind = calls.split(), cat.split(), rewind.split()
    pod = release.pods[0]
    pod.execute("stretto", "kv", "delete", "greeting")
    wait_for(lambda: '"delete"' in pod.execute(*calls[4:]), "the commit is stored")
    position = json.loads(pod.execute(*calls[4:]).splitlines()[-1])["position"]
    Path(cat[-1]).write_text(pod.execute(*cat[4:-2]))
    script = "\n".join([*copy, 'printf "$copy"']).replace("kubectl exec orders-0 -- tar -C /data", "tar -C data-orders-0")
    directory = Path(subprocess.check_output(["bash", "-ec", script], text=True))
    assert (directory.parent.stat().st_mode & 0o077, (directory / "ballast").exists()) == (0, False)
    assert run([{"744": str(position), '"$copy"': str(directory)}.get(word, word) for word in rewind[1:]]) == 0
    assert read_backup("before.backup", KeyValueStore) == {"items": {b"greeting": b"hello"}}
    pod.execute("stretto", "kv", "put", "greeting", "hello")


def upgrade_one_at_a_time(release):
    release.configure("--set=image.tag=v2")
    for index in reversed(REPLICAS):
        assert release.pods[index].terminate() == 0
        await_greeting(release)
        release.start_replicas(index)
        release.publish_names()
        release.await_probe("readiness", index)


def crash_all_and_return_with_stale_names(release):
    stale = {pod.hostname: pod.address for pod in release.pods.values()}
    release.kill(*REPLICAS)
    release.start_replicas(*REPLICAS)
    for pod in release.pods.values():
        pod.resolve(stale)
    wait_for(lambda: all("replica started" in release.pods[index].log for index in REPLICAS), "they have looked up the old addresses")
    release.publish_names()
    release.await_probe("readiness", *REPLICAS)
    await_greeting(release)


def replace_volumes(release, *indices):
    release.kill(*indices)
    for index in indices:
        shutil.rmtree(f"data-orders-{index}")
    release.start_replicas(*indices)
    release.publish_names()


def restore_into_a_smaller_release(release):
    release.configure("--set=replicas=1,secretName=orders-keys,extraArgs={--restore,/data/orders.backup}", name="small")
    release.start_replicas(0)
    wait_for(lambda: "replica started" in release.pods[0].log, "it runs before the backup is there")
    shutil.move("orders.backup", "data-small-0")
    assert "has begun with" in release.pods[0].execute("stretto", "begin")
    assert release.pods[0].execute("stretto", "kv", "get", "greeting").strip() == "hello"


@pytest.mark.release
def test_state_survives_restarts_and_no_restart_begins_an_empty_cluster(release):
    start_for_the_first_time(release)
    rewind_a_copy(release)
    upgrade_one_at_a_time(release)
    crash_all_and_return_with_stale_names(release)
    assert release.pods[GATEWAY].terminate() == 0

    replace_volumes(release, 0)
    release.await_probe("readiness", *REPLICAS)
    release.pods[0].execute("stretto", "backup", "make", "/data/orders.backup")
    shutil.move("data-orders-0/orders.backup", ".")

    replace_volumes(release, *REPLICAS)
    wait_for(lambda: all("stretto begin" in release.pods[index].log for index in REPLICAS), "they wait for an operator")
    release.await_probe("liveness", *REPLICAS)
    assert not any(release.pods[index].passes("readiness") for index in REPLICAS)

    release.kill(*release.pods)
    restore_into_a_smaller_release(release)


def test_the_hook_refuses_bad_edits_and_an_accepted_loss_starts(release):
    shop = (ROOT / "tests" / "guest" / "inside" / "shop.py").read_text()
    lossy = shop.replace('    note: str = "paid"\n', "")
    for tag, source in {"v1": shop, "v2": lossy, "v3": lossy.replace("def charge", "def bill")}.items():
        Path(f"image-{tag}").mkdir()
        Path(f"image-{tag}/shop.py").write_text(source)
    values = "--set=replicas=1,service=shop:Shop,env[0].name=PYTHONPATH,env[0].value=/app"
    release.configure(values)
    release.start_replicas(0)
    release.await_probe("startup", 0)
    release.pods[0].execute("stretto", "begin")
    release.pods[0].execute("stretto", "call", "charge", "100")

    def refusal(*options):
        status, log = release.run_hook(values, *options)
        assert status == 1, log
        return log

    assert release.run_hook(values)[0] == 0
    [earlier] = set(re.findall(r"STRETTO_ACCEPT=(\w+)", refusal("--set=image.tag=v2")))
    [consent] = set(re.findall(r"STRETTO_ACCEPT=(\w+)", refusal("--set=image.tag=v3", f"--set-string=accept={earlier}")))
    edit = "--set=image.tag=v3", f"--set-string=accept={consent}"
    assert release.run_hook(values, *edit)[0] == 0

    assert release.pods[0].terminate() == 0
    release.configure(values, *edit)
    release.start_replicas(0)
    release.await_probe("readiness", 0)
    assert release.pods[0].execute("stretto", "call", "total").strip() == "100"


@pytest.mark.release
def test_redis_gateway_with_tls(release, tmp_path):
    make_certificate(tmp_path)
    release.secrets["tls"] = read_files("tls.crt", "tls.key")
    release.configure(f"--set=replicas=1,{REDIS},gateways.redis.tlsSecretName=tls")
    release.start_replicas(0)
    gateway = release.start_gateway("redis")
    release.await_probe("startup", 0)
    release.publish_names()
    release.pods[0].execute("stretto", "begin")
    release.await_probe("readiness", 0, GATEWAY)
    release.await_probe("liveness", GATEWAY)
    tls = {"ssl": True, "ssl_ca_certs": "tls.crt", "ssl_check_hostname": False}
    with redis.Redis(gateway.address, gateway.port("gateway"), password=Path("password").read_text().strip(), **tls) as client:
        assert client.incr("visits") == 1
    assert gateway.terminate() == 0


@pytest.mark.release
@needs_ipv6
def test_replicas_and_gateways_without_ipv4(release, network):
    switch_to_ipv6(network)
    release.next_address = ipv6_address
    release.configure(f"--set=ipFamily=IPv6,{REDIS},gateways.redis.insecure=true")
    release.start_replicas(*REPLICAS)
    gateway = release.start_gateway("redis")
    release.publish_names()
    release.await_probe("startup", *REPLICAS)
    release.pods[0].execute("stretto", "begin", "--timeout=100")
    release.await_probe("readiness", *REPLICAS, GATEWAY)
    with redis.Redis(gateway.address, gateway.port("gateway"), password=Path("password").read_text().strip()) as client:
        assert client.incr("visits") == 1
    assert gateway.terminate() == 0
    release.start_gateway("http")
    release.publish_names()
    release.await_probe("readiness", GATEWAY)


def test_process_1_obeys_sigterm_while_it_imports_the_service(release):
    Path("data-orders-0").mkdir()
    Path("data-orders-0/slow.py").write_text("import os, time\nprint('process', os.getpid(), 'imports', flush=True)\ntime.sleep(600)")
    release.configure("--set=service=slow:Slow,env[0].name=PYTHONPATH,env[0].value=/data")
    release.start_replicas(0)
    wait_for(lambda: "process 1 imports" in release.pods[0].log, "it imports the service")
    assert release.pods[0].terminate() == 143
