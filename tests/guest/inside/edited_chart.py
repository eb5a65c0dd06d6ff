"""Rolls out an edit of what a method stores. The rollout must stick with the data whole, and `helm rollback` must heal it."""

import json
import os
from pathlib import Path

from kubernetes_node import start_kubernetes
from system import holds_within, log, oom_kills, sh, succeeds, wait_for

from chart import REPLICAS, all_are_ready, call, gateway_address, get_pods, install

PRICE = 100
STUCK_S = 90
"""For how long the rollout must stay stuck: more than twice the readiness probe's initial delay."""

EDITED_POD = f"orders-{REPLICAS - 1}"


class Customer:
    """Calls the edited method. Every call must succeed."""

    def __init__(self):
        self.cents = 0

    def pay_until(self, condition):
        """A condition that makes a call whenever it is asked."""

        def pay_and_ask():
            call(gateway_address(), "charge", cents=PRICE)
            self.cents += PRICE
            return condition()

        return pay_and_ask

    def check_total(self):
        assert call(gateway_address(), "total") == self.cents
        log(f"the total is {self.cents}, as paid")


def other_replicas():
    return {name: pod for name, pod in get_pods("replica").items() if name != EDITED_POD}


def has_exited_twice():
    pod = get_pods("replica").get(EDITED_POD)
    return pod is not None and pod.restarts >= 2


def main():
    os.chdir("/source")
    start_kubernetes(volumes=REPLICAS)
    log("installing the chart")
    install("--set image.repository=example.com/shop,service=shop:Shop")
    wait_for(all_are_ready, "the pods are ready")
    customer, others = Customer(), other_replicas()

    log("rolling out the edit")
    sh("helm upgrade orders deploy/chart --reuse-values --set image.tag=v2")
    wait_for(customer.pay_until(has_exited_twice), "the edited replica stays down")
    wait_for(lambda: succeeds(f"kubectl logs {EDITED_POD} | grep 'a call of charge'"), "its log names the call")
    log("the edited replica stays down")
    assert not holds_within(STUCK_S, customer.pay_until(lambda: other_replicas() != others)), "the rollout has gone on"
    assert not succeeds("kubectl exec orders-0 -- stretto status")
    customer.check_total()

    log("rolling back")
    sh("helm rollback orders")
    wait_for(customer.pay_until(all_are_ready), "the pods are ready again")
    wait_for(lambda: succeeds("kubectl exec orders-0 -- stretto status"), "status passes")
    assert other_replicas() == others
    customer.check_total()
    sh(f"kubectl exec orders-0 -- stretto leader move {REPLICAS - 1}")  # `stretto data` reads the leader's state
    assert json.loads(sh("kubectl exec orders-0 -- stretto data get cents"))["value"] == customer.cents
    [aside] = Path("/srv").glob("*/replica.damaged-*")
    log(f"the edited replica's data is kept in {aside}")
    assert oom_kills() == 0


if __name__ == "__main__":
    main()
