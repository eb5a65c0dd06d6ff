"""Measures a replica's CPU time for one `place_order` of `examples/shop`, with its pydantic models and with dataclasses. It needs pydantic.

    python tests/scale/order_cost.py [ORDERS]

Each kind of record gets three replicas on disk. The two clusters take turns, for seven rounds of ORDERS orders (default 2,000) after one
to warm up. Sixteen callers order three products at a time. A figure is the median of the rounds, for the mean of the three replicas.
"""

import asyncio
import re
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack, chdir
from importlib import import_module
from pathlib import Path
from uuid import uuid4

import stretto
from stretto.runtime.admin.metrics import metrics_or_none

SHOP = Path(__file__).resolve().parents[2] / "examples" / "shop" / "shop_service.py"
ROUNDS, CALLERS, SKUS = 7, 16, ("tea", "milk", "sugar")

TO_DATACLASSES = {
    r"from pydantic import BaseModel, Field": "from dataclasses import dataclass\nfrom typing import Annotated\nfrom msgspec import Meta",
    r"class (\w+)\(BaseModel\):": r"@dataclass\nclass \1:",
    r": (.+) = Field\((.+)\)": r": Annotated[\1, Meta(\2)]",
}
"""Edits of the shop's source. The fields keep their constraints."""


def with_dataclasses(source):
    for pattern, replacement in TO_DATACLASSES.items():
        source, count = re.subn(pattern, replacement, source)
        assert count, f"{SHOP} no longer contains {pattern}"
    return source


def command(words):
    done = subprocess.run([sys.executable, "-m", "stretto", *words.split()], capture_output=True, text=True)
    if done.returncode:
        sys.exit(done.stderr)


def cpu_s(config):
    return statistics.mean(metrics_or_none(config, index, 30)["cpu_s"] for index in range(config.n))


async def measure(kind, orders):
    """Place the orders. Returns a replica's CPU time for each, in microseconds."""

    async def place():
        for _ in remaining:
            await cluster.call(shop.Shop.place_order, uuid4(), cart)

    shop, config, remaining = import_module(f"shop_{kind}"), stretto.load_config(f"{kind}/cluster.toml"), iter(range(orders))
    cart = shop.Cart(customer="Ada", items=[shop.Item(sku=sku, quantity=1) for sku in SKUS])
    async with stretto.connect_async(config, request_timeout_ms=60_000) as cluster:
        for sku in SKUS:
            await cluster.call(shop.Shop.put_product, sku, shop.Product(price_cents=450, stock=orders))
        before_s = cpu_s(config)
        await asyncio.gather(*(place() for _ in range(CALLERS)))
        return (cpu_s(config) - before_s) / orders * 1e6


def main(orders=2_000):
    source = SHOP.read_text(encoding="utf-8")
    sources = {"pydantic": source, "dataclasses": with_dataclasses(source)}
    with tempfile.TemporaryDirectory() as folder, chdir(folder), ExitStack() as stack:
        sys.path.insert(0, folder)
        for kind, text in sources.items():
            Path(f"shop_{kind}.py").write_text(text, encoding="utf-8")
            command(f"cluster init {kind} --durability disk --no-multicast --service shop_{kind}:Shop")
            stack.callback(command, f"cluster down {kind}")
            command(f"cluster up {kind}")
        rounds = [{kind: asyncio.run(measure(kind, orders)) for kind in sources} for _ in range(1 + ROUNDS)][1:]
    for kind in sources:
        costs = [each[kind] for each in rounds]
        print(f"{kind:12} {statistics.median(costs):4.0f} µs of a replica's CPU time per order ({min(costs):.0f} to {max(costs):.0f})")
    print(f"pydantic costs {statistics.median(each['pydantic'] / each['dataclasses'] for each in rounds):.2f} times as much")


if __name__ == "__main__":
    is_valid = len(sys.argv) <= 2 and all(word.isdecimal() and int(word) > 0 for word in sys.argv[1:])
    sys.exit(main(*map(int, sys.argv[1:])) if is_valid else __doc__)
