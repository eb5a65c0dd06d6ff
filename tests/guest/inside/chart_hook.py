"""Deploys an edit that drops a stored field, by the commands of docs/how-to/kubernetes.md, while a client calls.

The hook must refuse it and replace no pod. With the operator's consent, the same commands must bring up the new code with all the data.
"""

import os
import re
import subprocess
import threading
import time
from http.client import HTTPException

from kubernetes_node import start_kubernetes
from system import log, oom_kills, sh, succeeds, wait_for

from chart import REPLICAS, all_are_ready, call, gateway_address, get_pods, install, manual_blocks

PRICE = 100
IMAGE = "--set image.repository=example.com/shop,service=shop:Shop"


class Customer(threading.Thread):
    """Pays until a call fails. That one may have been executed."""

    def __init__(self):
        super().__init__(daemon=True)
        self.payments = 0
        self._address = gateway_address()

    def run(self):
        try:
            while True:
                call(self._address, "charge", cents=PRICE)
                self.payments += 1
                time.sleep(2)
        except (AssertionError, OSError, HTTPException) as error:
            log(f"a call has failed after {self.payments} payments: {error}")


def main():
    os.chdir("/source")
    start_kubernetes(volumes=REPLICAS)
    log("installing the chart")
    install(IMAGE)
    wait_for(all_are_ready, "the pods are ready")
    stop, start = manual_blocks("sh")[-1].splitlines()
    stop += f" --values guest.yaml {IMAGE},image.tag=v3"
    customer, pods = Customer(), get_pods("replica")
    customer.start()

    log("trying the edit without consent")
    refusal = subprocess.run(stop, shell=True, capture_output=True, text=True, check=False)
    log(refusal.stderr)
    assert refusal.returncode == 1
    [code] = re.findall(r"(?s)Charge.note is gone.*code (\w+) has the findings", refusal.stderr)
    wait_for(all_are_ready, "the pods are ready")  # probes time out while the hook has the only CPU
    assert get_pods("replica") == pods
    assert customer.is_alive()

    log("stopping with consent")
    log(notes := sh(f"{stop} --set-string acceptLoss={code}"))
    assert "has not checked" not in notes
    assert not sh("kubectl get pods --selector app.kubernetes.io/component=replica --output name")
    customer.join()
    log("starting")
    log(sh(start))
    wait_for(all_are_ready, "the edited pods are ready")
    address = gateway_address()
    total = call(address, "total")
    assert total - customer.payments * PRICE in (0, PRICE), total
    call(address, "charge", cents=PRICE)
    assert call(address, "total") == total + PRICE + 5
    log(f"the total was {total}, as paid")
    wait_for(lambda: succeeds("kubectl exec orders-0 -- stretto status"), "status passes")
    # The first replica to stop may keep an uncommitted call, which the new code replays. It is outvoted, exits, and repairs itself.
    pods = get_pods("replica")
    assert sum(pod.restarts for pod in pods.values()) <= 1, pods
    assert oom_kills() == 0


if __name__ == "__main__":
    main()
