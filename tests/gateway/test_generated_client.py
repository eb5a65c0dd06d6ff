"""A client that is generated from /openapi.json calls the example shop."""

import subprocess
import sys
from pathlib import Path

import pytest

from support.hosting import local_config, patient
from support.http_gateways import running_gateway

pytestmark = [pytest.mark.processes, pytest.mark.thorough]

SHOP = Path(__file__).parents[2] / "examples" / "shop"

PROGRAM = """
import sys, uuid
from shop_client import Client
from shop_client.api.operations import acquire_lock, place_order, put_product
from shop_client.models import AcquireLockBody, Cart, Item, PlaceOrderBody, Product, PutProductBody

def order(quantity):
    return place_order.sync(client=client, body=PlaceOrderBody(uuid.uuid4(), Cart("ada", [Item("tea", quantity)])))

with Client(sys.argv[1], httpx_args={"trust_env": False}) as client:
    put_product.sync(client=client, body=PutProductBody("tea", Product(price_cents=250, stock=3)))
    print(order(2).result.total_cents, order(2).error.type_, order(-1).error.argument)
    print(acquire_lock.sync(client=client, body=AcquireLockBody("report", 1_000)).result)
"""


def test_generated_client_calls_the_shop(processes, tmp_path, monkeypatch):
    def python(*arguments):
        done = subprocess.run([sys.executable, *arguments], cwd=tmp_path, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    monkeypatch.syspath_prepend(SHOP)
    config = patient(local_config(1, protocol="adaptive", service="shop_service:Shop"))
    processes(config)
    with running_gateway(config, tmp_path) as gateway:
        with gateway.open("GET", "/openapi.json") as response:
            (tmp_path / "openapi.json").write_bytes(response.read())
        (tmp_path / "options.json").write_text('{"post_hooks": []}')
        python(
            "-m", "openapi_python_client", "generate", "--path=openapi.json", "--config=options.json", "--meta=none", "--fail-on-warning"
        )
        assert python("-c", PROGRAM, gateway.url) == "500 Rejected cart\n[1, 1000]\n"
