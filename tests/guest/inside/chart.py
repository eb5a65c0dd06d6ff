"""Installs the Helm chart by the commands of docs/how-to/kubernetes.md, and replaces its pods in three ways.

It uses Kubernetes 1.34 with a kubelet, containerd, CoreDNS and local volumes, and longer timeouts and smaller resource requests than the
chart's. A pod is deleted and a rolling upgrade is made amid writes through the HTTP gateway. The data is read back after the pods of all
replicas were deleted at once.
"""

import json
import os
import re
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from textwrap import dedent
from typing import NamedTuple

from kubernetes_node import start_kubernetes
from system import TIMEOUTS, WAIT_S, log, oom_kills, sh, wait_for

REPLICAS = 3
GATEWAYS = 2
SHOP = "--set image.repository=example.com/shop,service=shop:Shop"

# All pods share one slow CPU.
GUEST_VALUES = {"antiAffinity": "preferred", "resources": {"requests": {"cpu": "200m", "memory": "256Mi"}}, "settings": TIMEOUTS}


class Pod(NamedTuple):
    address: str | None
    is_running: bool
    is_ready: bool
    restarts: int


def get_pods(component):
    """The pods of a component that have a container and are not being deleted, by name."""
    items = json.loads(sh(f"kubectl get pods --selector app.kubernetes.io/component={component} --output json"))["items"]
    return {
        item["metadata"]["name"]: Pod(
            address=item["status"].get("podIP"),
            is_running="running" in container["state"],
            is_ready=container["ready"],
            restarts=container["restartCount"],
        )
        for item in items
        if "deletionTimestamp" not in item["metadata"]
        for container in item["status"].get("containerStatuses", [])
    }


def all_are_ready():
    return sum(pod.is_ready for component in ("replica", "http") for pod in get_pods(component).values()) == REPLICAS + GATEWAYS


def manual_blocks(language):
    manual = Path("docs/how-to/kubernetes.md").read_text(encoding="utf-8")
    return [dedent(block) for block in re.findall(rf"```{language}\n(.*?) *```", manual, re.DOTALL)]


def gateway_address():
    """The address of a ready gateway's pod. Without kube-proxy, that of their Service is unreachable."""
    return next(pod.address for pod in get_pods("http").values() if pod.is_ready)


def call(address, method, **arguments):
    """The result of a call through the HTTP gateway at this address, which must succeed."""
    password = Path("password").read_text().strip()
    headers = {"Host": "orders-http", "Authorization": f"Bearer {password}", "Content-Type": "application/json"}
    with closing(HTTPConnection(address, 8080, timeout=WAIT_S)) as connection:
        connection.request("POST", f"/call/{method}", json.dumps(arguments), headers)
        reply = connection.getresponse()
        assert reply.status == 200, reply.read()
        return json.load(reply)["result"]


class Writer:
    """Writes numbered keys through the HTTP gateway. Every call must succeed."""

    def __init__(self):
        self._keys = []

    def write(self):
        key = b64encode(b"key %d" % len(self._keys)).decode()
        call(gateway_address(), "put", key=key, value=key)
        self._keys.append(key)

    def read_back(self):
        address = gateway_address()
        assert [call(address, "get", key=key) for key in self._keys] == self._keys
        log(f"read back {len(self._keys)} keys")


def install(options=""):
    """Install the chart with these further options of Helm, and bootstrap the cluster."""
    _, create_secrets, install_chart, begin, *_ = manual_blocks("sh")
    [values] = manual_blocks("yaml")
    Path("orders.yaml").write_text(values)
    Path("guest.yaml").write_text(json.dumps(GUEST_VALUES))
    sh(create_secrets)
    sh(f"{install_chart.strip()} --values guest.yaml {options}")
    wait_for(lambda: sum(pod.is_running for pod in get_pods("replica").values()) == REPLICAS, "the replicas run")
    log(sh(begin).strip())


def upgrade_command(options):
    """The manual's command for an upgrade, with these further options of Helm."""
    return f"{manual_blocks('sh')[-1].strip()} --values guest.yaml {options}"


def write_until_replaced(writer, old_pods):
    """Write until all replicas are ready again, none of them at the address of an old pod."""
    old_addresses = {pod.address for pod in old_pods}

    def are_replaced():
        writer.write()
        pods = get_pods("replica")
        assert sum(pod.is_ready for pod in pods.values()) >= REPLICAS - 1, f"more than one replica is unready: {pods}"
        assert not any(pod.restarts for pod in pods.values()), f"a container has restarted: {pods}"
        return sum(pod.is_ready and pod.address not in old_addresses for pod in pods.values()) == REPLICAS

    wait_for(are_replaced, "the pods are replaced")


def main():
    os.chdir("/source")
    start_kubernetes(volumes=REPLICAS)
    log("installing the chart")
    install()
    greet = manual_blocks("sh")[4]
    assert sh(greet).split()[-1] == "hello"
    wait_for(all_are_ready, "the pods are ready")
    writer = Writer()

    log("deleting a pod")
    old_pod = get_pods("replica")["orders-0"]
    sh("kubectl delete pod orders-0 --wait=false")
    write_until_replaced(writer, [old_pod])

    log("rolling all pods")
    old_pods = get_pods("replica").values()
    sh("helm upgrade orders deploy/chart --reuse-values --set image.tag=v2")
    write_until_replaced(writer, old_pods)
    sh(f"kubectl rollout status deployment/orders-http --timeout {WAIT_S}s")

    log("deleting all replicas' pods at once, so that only the volumes have the data")
    sh("kubectl delete pods --selector app.kubernetes.io/component=replica")
    wait_for(all_are_ready, "the pods are back")
    writer.read_back()
    assert sh("kubectl exec orders-0 -- stretto kv get greeting") == "hello\n"
    assert oom_kills() == 0


if __name__ == "__main__":
    main()
