"""The shop's HTTP API. It keeps no state, so any number of processes can serve it."""

from functools import partial
from uuid import UUID

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse
from shop_service import Cart, NotFound, Order, Product, Rejected, Shop

import stretto

STATUS_CODES = {
    NotFound: 404,
    Rejected: 409,
    stretto.OutcomeUnknown: 503,  # the client may repeat its request: all routes are idempotent
}


async def error_response(status_code: int, request: Request, error: Exception) -> JSONResponse:
    """Report an error in the form of FastAPI's own."""
    return JSONResponse({"detail": str(error)}, status_code)


def create_app(cluster: stretto.AsyncCluster | None = None) -> FastAPI:
    """Make the application. Tests pass an embedded cluster."""
    cluster = cluster or stretto.connect_async("cluster.toml")
    app = FastAPI(title="Shop")
    for error, status_code in STATUS_CODES.items():
        app.add_exception_handler(error, partial(error_response, status_code))

    @app.put("/products/{sku}", status_code=204)
    async def put_product(sku: str, product: Product) -> None:
        await cluster.call(Shop.put_product, sku, product)

    @app.get("/products/{sku}")
    async def get_product(sku: str) -> Product:
        return await cluster.call(Shop.product, sku)

    @app.put("/orders/{order_id}")
    async def place_order(order_id: UUID, cart: Cart) -> Order:
        return await cluster.call(Shop.place_order, order_id, cart)

    @app.get("/orders/{order_id}")
    async def get_order(order_id: UUID) -> Order:
        return await cluster.call(Shop.order, order_id)

    return app
