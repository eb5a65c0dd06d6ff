"""The bytes that a call writes, and that it takes in the history, on one replica with a disk.

    python tests/scale/history_size.py orders           # orders of examples/shop
    python tests/scale/history_size.py views --documents 200 --calls 2000

A view changes one number in a document of 50 kB. To compare with another release, run this file with that release's Python. TMPDIR
chooses the disk.
"""

import os
import shutil
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from uuid import UUID

import click

import stretto
from stretto.runtime.local.cluster import LocalCluster, loopback_config

_FOLDERS = [str(Path(__file__).resolve().parent), str(Path(__file__).resolve().parents[2] / "examples" / "shop")]
sys.path[:0] = _FOLDERS


@dataclass
class Document:
    views: int
    text: bytes


class Library(stretto.Service):
    def __init__(self) -> None:
        self.documents = stretto.Map[int, Document]()

    @stretto.operation
    def create(self, key: int, text: bytes) -> None:
        self.documents[key] = Document(0, text)

    @stretto.operation
    def view(self, key: int) -> None:
        self.documents[key].views += 1


def _orders(client: stretto.Cluster, documents: int, random: Random) -> Callable[[], object]:
    from shop_service import Cart, Item, Product, Shop

    shop = client.service(Shop)
    for number in range(100):
        shop.put_product(f"sku-{number}", Product(price_cents=random.randrange(10_000), stock=1_000_000))

    def place() -> object:
        items = [Item(sku=f"sku-{random.randrange(100)}", quantity=random.randint(1, 5)) for _ in range(random.randint(1, 3))]
        return shop.place_order(UUID(int=random.getrandbits(128)), Cart(customer=f"customer {random.randrange(10**6)}", items=items))

    return place


def _views(client: stretto.Cluster, documents: int, random: Random) -> Callable[[], object]:
    for key in range(documents):
        client.call(Library.create, key, random.randbytes(50_000))
    return lambda: client.call(Library.view, random.randrange(documents))


_WORKLOADS = {"orders": ("shop_service:Shop", _orders), "views": ("history_size:Library", _views)}


def _settled_bytes(history: Path) -> int:
    """The size of the history, once it has not changed for two seconds."""
    sizes: list[int] = []
    while len(sizes) < 3 or len(set(sizes[-3:])) > 1:
        time.sleep(1)
        sizes.append(sum(entry.stat().st_size for folder, _, names in history.walk() for entry in map(folder.joinpath, names)))
    return sizes[-1]


@click.command(help=__doc__)
@click.argument("workload", type=click.Choice([*_WORKLOADS]))
@click.option("--documents", default=1, show_default=True)
@click.option("--calls", default=6_000, show_default=True)
def main(workload: str, documents: int, calls: int) -> None:
    service, prepare = _WORKLOADS[workload]
    os.environ["PYTHONPATH"] = os.pathsep.join(_FOLDERS)
    with TemporaryDirectory() as directory:
        config = loopback_config(1, "adaptive", service, durability="disk")
        with LocalCluster.create(Path(directory), config) as cluster, stretto.connect(config, request_timeout_ms=120_000) as client:
            cluster.start()
            call, history = prepare(client, documents, Random(0)), cluster.data[0] / "history"
            cluster.stop()
            shutil.rmtree(history)
            cluster.start()
            before, durations_s = cluster.metrics(0)["bytes_persisted"], []
            for _ in range(calls):
                began_s = time.perf_counter()
                call()
                durations_s.append(time.perf_counter() - began_s)
            written = cluster.metrics(0)["bytes_persisted"] - before
            cluster.stop()  # moves the last calls into the history
            cluster.start()
            kept = _settled_bytes(history)
    median_ms, p99_ms, longest_ms = (1e3 * sorted(durations_s)[int(share * (calls - 1))] for share in (0.5, 0.99, 1))
    click.echo(f"bytes a call: {written / calls:,.0f} written, {kept / calls:,.0f} in the history")
    click.echo(f"{calls / sum(durations_s):,.0f} calls a second; ms: median {median_ms:.2f}, p99 {p99_ms:.2f}, longest {longest_ms:.0f}")


if __name__ == "__main__":
    main()
