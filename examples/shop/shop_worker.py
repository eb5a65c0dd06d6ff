"""Ships orders. Any number of workers may run; they share one label printer."""

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from uuid import UUID

from shop_service import SHIPPING, Shop, Status

import stretto
from stretto.batteries import Job, hold, work


def ship(cluster: stretto.Cluster, print_line: Callable[[str], None], job: Job) -> None:
    """Print an order's label, and mark it as shipped. A worker that dies in between causes a second label."""
    shop, order_id = cluster.service(Shop), UUID(bytes=job.value)
    with hold(cluster, "printer", ttl=10):
        order = shop.order(order_id)
        if order.status is Status.PLACED:  # a job may be delivered twice
            print_line(f"To {order.cart.customer}:")
            for item in order.cart.items:
                print_line(f"  {item.quantity} x {item.sku}")
            shop.mark_shipped(order_id)


def main() -> None:
    """Ship orders until Ctrl-C. If the printer fails, the order is tried again."""
    with (
        suppress(KeyboardInterrupt),
        stretto.connect("cluster.toml") as cluster,
        work(cluster, SHIPPING, partial(ship, cluster, partial(print, flush=True))),
    ):
        while True:
            time.sleep(3_600)


if __name__ == "__main__":
    main()
