"""Deploys an edit that drops a stored field, by the commands of docs/how-to/kubernetes.md, while a client calls.

The hook must refuse it and replace no pod. Without the hook, the first new pod must refuse it, until `helm rollback`. With the operator's
consent, the edit must become active.
"""

import os
import re
import subprocess

from customer import PRICE, Customer
from kubernetes_node import start_kubernetes
from system import log, oom_kills, sh, succeeds, wait_for

from chart import REPLICAS, SHOP, all_are_ready, get_pods, install, upgrade_command

EDITED_POD = f"orders-{REPLICAS - 1}"


def other_replicas():
    return {name: (pod.address, pod.restarts) for name, pod in get_pods("replica").items() if name != EDITED_POD}


def main():
    os.chdir("/source")
    start_kubernetes(volumes=REPLICAS)
    log("installing the chart")
    install(SHOP)
    wait_for(all_are_ready, "the pods are ready")
    upgrade = upgrade_command(f"{SHOP},image.tag=v3")
    customer, pods, others = Customer(), get_pods("replica"), other_replicas()
    customer.start()

    log("trying the edit without consent")
    refusal = subprocess.run(upgrade, shell=True, capture_output=True, text=True, check=False)
    log(refusal.stderr)
    assert (refusal.returncode, "Charge.note is gone" in refusal.stderr) == (1, True)
    [consent] = set(re.findall(r"STRETTO_ACCEPT=(\w+)", refusal.stderr))
    wait_for(all_are_ready, "the pods are ready")  # probes time out while the hook has the only CPU
    assert get_pods("replica") == pods

    log("trying it without the hook")
    sh(upgrade.replace("--wait", "--no-hooks"))
    wait_for(lambda: succeeds(f"kubectl logs {EDITED_POD} | grep STRETTO_ACCEPT={consent}"), "the first new pod refuses")
    sh("helm rollback orders 1")
    wait_for(all_are_ready, "the pods are ready again")
    assert other_replicas() == others

    log("rolling out with consent")
    log(notes := sh(f"{upgrade} --set-string accept={consent}"))
    assert "has not checked" not in notes
    assert customer.finish() == [PRICE, PRICE + 5]
    wait_for(lambda: succeeds("kubectl exec orders-0 -- stretto status"), "status passes")
    assert oom_kills() == 0


if __name__ == "__main__":
    main()
