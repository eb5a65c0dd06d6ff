"""Ships orders. Any number of workers may run; they share one label printer."""

import logging
from collections.abc import Callable
from contextlib import suppress
from uuid import UUID

from shop_service import SHIPPING, Shop, Status

import stretto
from stretto.batteries import JobLost, LockLost, hold, take

LEASE_S = 10
"""If a worker dies, the others get its job and the printer after this time."""

logger = logging.getLogger("shop")


def ship_next(cluster: stretto.Cluster, print_line: Callable[[str], None], timeout: float | None = None) -> None:
    """Wait for an order, print its label, and mark it as shipped. A worker that dies in between causes a second label."""
    shop = cluster.service(Shop)
    with take(cluster, SHIPPING, lease=LEASE_S, timeout=timeout) as job, hold(cluster, "printer", ttl=LEASE_S, timeout=timeout):
        order_id = UUID(bytes=job.value)
        order = shop.order(order_id)
        if order.status is Status.PLACED:  # a job may be delivered twice
            print_line(f"To {order.cart.customer}:")
            for item in order.cart.items:
                print_line(f"  {item.quantity} x {item.sku}")
            shop.mark_shipped(order_id)


def main() -> None:
    """Ship orders until Ctrl-C."""
    with suppress(KeyboardInterrupt), stretto.connect("cluster.toml") as cluster:
        while True:
            try:
                ship_next(cluster, lambda line: print(line, flush=True))
            except (stretto.OutcomeUnknown, JobLost, LockLost) as error:
                logger.warning("shipping was interrupted, and will be retried: %s", error)


if __name__ == "__main__":
    main()
