"""Deploys an edit by the plain `helm upgrade` of docs/how-to/kubernetes.md. It changes a method, adds a field, and has an `upgrade`."""

import os

from customer import PRICE, Customer
from kubernetes_node import start_kubernetes
from system import log, oom_kills, sh, succeeds, wait_for

from chart import REPLICAS, SHOP, all_are_ready, get_pods, install, upgrade_command
from shop import BONUS


def main():
    os.chdir("/source")
    start_kubernetes(volumes=REPLICAS)
    log("installing the chart")
    install(SHOP)
    wait_for(all_are_ready, "the pods are ready")
    customer = Customer()
    customer.start()

    log("rolling out the edit")
    log(notes := sh(upgrade_command(f"{SHOP},image.tag=v2")))
    assert "has not checked" not in notes
    assert customer.finish() == [PRICE, BONUS + PRICE + 5, PRICE + 5]
    wait_for(lambda: succeeds("kubectl exec orders-0 -- stretto status"), "status passes")
    log(status := sh("kubectl exec orders-0 -- stretto status"))
    assert "example.com/shop:v2" in status
    assert not any(pod.restarts for pod in get_pods("replica").values())
    assert oom_kills() == 0


if __name__ == "__main__":
    main()
